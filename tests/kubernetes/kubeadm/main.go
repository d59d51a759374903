// Command kubeadm lets kubeadm's own code create, extend, upgrade and shrink a stacked etcd
// cluster, with kvorum in the place of etcd:
//
//	kubeadm SERVER DIRECTORY
//
// kubeadm.sh runs it in a network namespace with one namespace for each node. There is no
// kubelet: nodes.go starts what the static pod manifests say, and answers what kubeadm asks the
// API server.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"k8s.io/client-go/kubernetes/fake"
	kubeadmapi "k8s.io/kubernetes/cmd/kubeadm/app/apis/kubeadm"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/certs"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/controlplane"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/etcd"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/upgrade"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/config"
)

const (
	// What the cluster begins with, and what it is upgraded to. kubeadm compares the tags of the
	// images as versions.
	oldTag = "3.6.8-0"
	newTag = "3.7.5-0"
)

func main() {
	if len(os.Args) == 4 && os.Args[1] == "probe" {
		os.Exit(probe(os.Args[2], os.Args[3]))
	}
	if len(os.Args) != 3 {
		log.Fatal("usage: kubeadm SERVER DIRECTORY")
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(server, directory string) (err error) {
	pods := fake.NewSimpleClientset()
	var nodes []*node
	defer func() {
		for _, node := range nodes {
			err = errors.Join(err, node.stop())
		}
	}()
	for number := 1; number <= 3; number++ {
		name := fmt.Sprintf("node%d", number)
		node, err := newNode(server, directory, name, fmt.Sprintf("10.0.0.%d", number), pods)
		if err != nil {
			return err
		}
		nodes = append(nodes, node)
	}
	steps := []struct {
		name string
		step func() error
	}{
		{"init", func() error { return initialize(nodes[0]) }},
		{"join node2 as a learner and promote it", func() error { return join(nodes[0], nodes[1]) }},
		{"join node3 as a learner and promote it", func() error { return join(nodes[0], nodes[2]) }},
		{"write", func() error { return write(nodes[0]) }},
		{"upgrade node1", func() error { return upgradeNode(nodes[0]) }},
		{"upgrade node2", func() error { return upgradeNode(nodes[1]) }},
		{"upgrade node3", func() error { return upgradeNode(nodes[2]) }},
		{"read on node2", func() error { return read(nodes[1]) }},
		{"reset node3", func() error { return reset(nodes[2]) }},
		{"read on node1", func() error { return read(nodes[0]) }},
	}
	for _, step := range steps {
		began := time.Now()
		if err := step.step(); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		fmt.Printf("passed: %s (%.1f s)\n", step.name, time.Since(began).Seconds())
	}
	return nil
}

// configuration is what `kubeadm init` reads, with the defaults of kubeadm.
func configuration(name, address, directory, tag string) (*kubeadmapi.InitConfiguration, error) {
	cfg, err := config.DefaultedStaticInitConfiguration()
	if err != nil {
		return nil, err
	}
	cfg.NodeRegistration.Name = name
	cfg.LocalAPIEndpoint = kubeadmapi.APIEndpoint{AdvertiseAddress: address, BindPort: 6443}
	cfg.CertificatesDir = filepath.Join(directory, "pki")
	cfg.Etcd.Local.DataDir = filepath.Join(directory, "etcd")
	cfg.Etcd.Local.ImageRepository = "registry.example.org/kvorum"
	cfg.Etcd.Local.ImageTag = tag
	return cfg, nil
}

func initialize(first *node) error {
	if err := certs.CreatePKIAssets(first.cfg); err != nil {
		return err
	}
	cfg := first.cfg
	if err := controlplane.CreateInitStaticPodManifestFiles(first.manifests, "", cfg, false); err != nil {
		return err
	}
	if err := etcd.CreateLocalEtcdStaticPodManifestFile(first.manifests, "", first.name, &cfg.ClusterConfiguration, &cfg.LocalAPIEndpoint, false); err != nil {
		return err
	}
	return first.WaitForPodsWithLabel("component=etcd")
}

func join(first, joining *node) error {
	for _, name := range []string{"ca", "front-proxy-ca", "etcd/ca"} {
		for _, ending := range []string{".crt", ".key"} {
			if err := copyFile(first.pki(name+ending), joining.pki(name+ending)); err != nil {
				return err
			}
		}
	}
	for _, name := range []string{"sa.key", "sa.pub"} {
		if err := copyFile(first.pki(name), joining.pki(name)); err != nil {
			return err
		}
	}
	cfg := joining.cfg
	if err := certs.CreatePKIAssets(cfg); err != nil {
		return err
	}
	if err := controlplane.CreateInitStaticPodManifestFiles(joining.manifests, "", cfg, false); err != nil {
		return err
	}
	if err := etcd.CheckLocalEtcdClusterStatus(joining.client, cfg.CertificatesDir); err != nil {
		return err
	}
	// Adds the learner, writes the manifest, waits for the member, promotes it, and checks all.
	err := etcd.CreateStackedEtcdStaticPodManifestFile(joining.client, joining.manifests, "", joining.name, &cfg.ClusterConfiguration, &cfg.LocalAPIEndpoint, false, cfg.CertificatesDir)
	if err != nil {
		return err
	}
	return joining.WaitForPodsWithLabel("component=etcd")
}

func upgradeNode(node *node) error {
	cfg, err := configuration(node.name, node.address, node.directory, newTag)
	if err != nil {
		return err
	}
	paths, err := upgrade.NewKubeStaticPodPathManagerUsingTempDirs(node.directory, "", false, false)
	if err != nil {
		return err
	}
	before := node.starts.Load()
	if err := upgrade.StaticPodControlPlane(node.client, node, paths, cfg, true, false, nil, nil); err != nil {
		return err
	}
	if node.starts.Load() == before {
		return errors.New("the upgrade did not restart the member")
	}
	return nil
}

func reset(node *node) error {
	if err := etcd.RemoveStackedEtcdMemberFromCluster(node.client, node.cfg); err != nil {
		return err
	}
	return node.leave()
}

// call runs a request with the certificate of the API server.
func call(node *node, request func(context.Context, *clientv3.Client) error) error {
	client, err := etcdClient(node)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return request(ctx, client)
}

func write(node *node) error {
	return call(node, func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Put(ctx, "/registry/example", "kept")
		return err
	})
}

func read(node *node) error {
	return call(node, func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.Get(ctx, "/registry/example")
		if err != nil {
			return err
		}
		if len(response.Kvs) != 1 || string(response.Kvs[0].Value) != "kept" {
			return fmt.Errorf("got %v", response.Kvs)
		}
		return nil
	})
}
