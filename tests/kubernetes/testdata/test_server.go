// Derived from k8s.io/apiserver/pkg/storage/etcd3/testserver/test_server.go,
// Copyright The Kubernetes Authors, licensed under the Apache License, Version 2.0.
// Changed: the server is a process of its own instead of an etcd inside the test.

// Package testserver starts the server that the storage tests of k8s.io/apiserver use: the program
// named by KVORUM_TEST_BINARY, with etcd's flags.
package testserver

import (
	"context"
	"math/rand"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// T is the part of testing.T and of ktesting.TContext that this package needs.
type T interface {
	Cleanup(func())
	Error(args ...any)
	Fatal(args ...any)
	Helper()
	TempDir() string
}

// newTestConfig says what a test may change before the server starts. Nothing is started here.
func newTestConfig(t T) *embed.Config {
	config := embed.NewConfig()
	config.UnsafeNoFsync = true
	config.Dir = t.TempDir()
	client, peer := loopback(t), loopback(t)
	config.ListenClientUrls, config.AdvertiseClientUrls = []url.URL{client}, []url.URL{client}
	config.ListenPeerUrls, config.AdvertisePeerUrls = []url.URL{peer}, []url.URL{peer}
	config.InitialCluster = config.InitialClusterFromName(config.Name)
	return config
}

// RunEtcd starts the program, waits until it answers, and ends it with the test.
func RunEtcd(t T, changes ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	config := newTestConfig(t)
	for _, change := range changes {
		change(config)
	}
	endpoint := config.ListenClientUrls[0].String()
	run(t, flags(config, endpoint))

	tls, err := config.ClientTLSInfo.ClientConfig()
	must(t, err)
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{endpoint}, TLS: tls, DialTimeout: 30 * time.Second})
	must(t, err)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	_, err = client.KV.Get(ctx, "health")
	must(t, err)

	// The tests count requests through these.
	recorder := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV = storagetesting.NewKVRecorder(client.KV, recorder)
	client.Kubernetes = recorder
	return client
}

func flags(config *embed.Config, endpoint string) []string {
	peer := config.ListenPeerUrls[0].String()
	list := []string{
		"--name", config.Name, "--data-dir", config.Dir, "--log-level", "error",
		"--listen-client-urls", endpoint, "--advertise-client-urls", endpoint,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
		"--initial-cluster", config.InitialCluster,
		"--unsafe-no-fsync=" + strconv.FormatBool(config.UnsafeNoFsync),
		"--quota-backend-bytes", strconv.FormatInt(config.QuotaBackendBytes, 10),
	}
	if interval := config.WatchProgressNotifyInterval; interval > 0 {
		list = append(list, "--watch-progress-notify-interval", interval.String())
	}
	if tls := config.ClientTLSInfo; tls.CertFile != "" {
		list = append(list, "--cert-file", tls.CertFile, "--key-file", tls.KeyFile, "--trusted-ca-file", tls.TrustedCAFile)
	}
	return list
}

func run(t T, flags []string) {
	t.Helper()
	server := exec.Command(os.Getenv("KVORUM_TEST_BINARY"), flags...)
	server.Stdout, server.Stderr = os.Stderr, os.Stderr
	must(t, server.Start())
	t.Cleanup(func() {
		killer := time.AfterFunc(20*time.Second, func() {
			t.Error("the server did not end within 20 s of SIGTERM")
			_ = server.Process.Kill()
		})
		_ = server.Process.Signal(syscall.SIGTERM)
		_ = server.Wait()
		killer.Stop()
	})
}

// The ports of servers are below those that the kernel gives to outgoing connections, so nothing
// takes one before its server starts. They are also below those of the Rust tests, which run meanwhile.
const firstPort, ports = 6000, 4000

var (
	portOffset = rand.Intn(ports)
	portsTried atomic.Int32
)

// loopback is a URL with a free port that no other test of this process gets.
func loopback(t T) url.URL {
	for range ports {
		address := "127.0.0.1:" + strconv.Itoa(firstPort+(portOffset+int(portsTried.Add(1)))%ports)
		if listener, err := net.Listen("tcp", address); err == nil {
			must(t, listener.Close())
			return url.URL{Scheme: "http", Host: address}
		}
	}
	t.Fatal("no port is free")
	return url.URL{}
}

func must(t T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
