// Clusters of etcd in this process, as Go programs start them for their tests: with
// the package embed, or with the framework of etcd's own integration tests.
//
//	clusters -harness embed|integration
//
// It starts and ends one cluster after another, as its standard input says, and answers
// every line with one line, the last of them when there is nothing more to wait for:
//
//	start 3         ready http://127.0.0.1:40001 http://127.0.0.1:40002 http://127.0.0.1:40003
//	kill-leader     killed
//	end             ended
package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/tests/v3/framework/integration"
)

type cluster interface {
	endpoints() []string
	killLeader() error
	end()
}

var harnesses = map[string]func(members int) (cluster, error){
	"embed":       startEmbedded,
	"integration": startIntegration,
}

func main() {
	// The framework asks whether tests are to be short.
	testing.Init()
	harness := flag.String("harness", "embed", "embed or integration")
	flag.Parse()
	start, known := harnesses[*harness]
	if !known {
		fmt.Fprintf(os.Stderr, "-harness %q: use embed or integration\n", *harness)
		os.Exit(2)
	}

	var running cluster
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		answer, err := obey(strings.Fields(lines.Text()), start, &running)
		if err != nil {
			answer = "failed " + strings.ReplaceAll(err.Error(), "\n", " ")
		}
		fmt.Println(answer)
	}
	if running != nil {
		running.end()
	}
}

func obey(words []string, start func(int) (cluster, error), running *cluster) (string, error) {
	if len(words) == 2 && words[0] == "start" && *running == nil {
		members, err := strconv.Atoi(words[1])
		if err != nil {
			return "", err
		}
		started, err := start(members)
		if err != nil {
			return "", err
		}
		*running = started
		return "ready " + strings.Join(started.endpoints(), " "), nil
	}
	if len(words) != 1 || *running == nil {
		return "", fmt.Errorf("%q is impossible now", words)
	}
	switch words[0] {
	case "kill-leader":
		return "killed", (*running).killLeader()
	case "end":
		(*running).end()
		*running = nil
		return "ended", nil
	}
	return "", fmt.Errorf("there is no %q", words[0])
}

var errNoLeader = errors.New("no member leads")

// Members that were started by embed.StartEtcd with its defaults.
type embedded struct {
	directory string
	members   []*embed.Etcd
}

func startEmbedded(count int) (cluster, error) {
	directory, err := os.MkdirTemp("", "embedded")
	if err != nil {
		return nil, err
	}
	c := &embedded{directory: directory}
	urls, err := freeURLs(2 * count)
	if err != nil {
		return nil, err
	}
	configs := make([]*embed.Config, count)
	var all []string
	for i := range configs {
		config := embed.NewConfig()
		config.Name = fmt.Sprintf("m%d", i)
		config.Dir = filepath.Join(directory, config.Name)
		config.LogLevel = "error"
		config.ListenClientUrls, config.AdvertiseClientUrls = urls[i:i+1], urls[i:i+1]
		peer := urls[count+i : count+i+1]
		config.ListenPeerUrls, config.AdvertisePeerUrls = peer, peer
		all = append(all, config.Name+"="+peer[0].String())
		configs[i] = config
	}
	type started struct {
		member *embed.Etcd
		err    error
	}
	results := make(chan started)
	for _, config := range configs {
		config.InitialCluster = strings.Join(all, ",")
		go func() {
			member, err := embed.StartEtcd(config)
			results <- started{member, err}
		}()
	}
	for range configs {
		result := <-results
		if result.err != nil {
			err = result.err
			continue
		}
		c.members = append(c.members, result.member)
	}
	if err != nil {
		c.end()
		return nil, err
	}
	for _, member := range c.members {
		<-member.Server.ReadyNotify()
	}
	return c, nil
}

// The ports are below those that the kernel assigns, so no connection takes one before its member starts.
const firstPort, ports = 10000, 22000

var nextPort = rand.Intn(ports)

// URLs with ports that nobody listens on.
func freeURLs(count int) ([]url.URL, error) {
	var urls []url.URL
	for tried := 0; len(urls) < count; tried++ {
		if tried == ports {
			return nil, errors.New("too few ports are free")
		}
		nextPort = (nextPort + 1) % ports
		address := "127.0.0.1:" + strconv.Itoa(firstPort+nextPort)
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			urls = append(urls, url.URL{Scheme: "http", Host: address})
		}
	}
	return urls, nil
}

func (c *embedded) endpoints() []string {
	var endpoints []string
	for _, member := range c.members {
		endpoints = append(endpoints, member.Config().ListenClientUrls[0].String())
	}
	return endpoints
}

// Close would hand over to another member first.
func (c *embedded) killLeader() error {
	for _, member := range c.members {
		if member.Server.Leader() == member.Server.MemberID() {
			member.Server.HardStop()
			return nil
		}
	}
	return errNoLeader
}

func (c *embedded) end() {
	for _, member := range c.members {
		// Nobody needs an orderly end, and no new leader.
		member.Server.HardStop()
		member.Close()
	}
	os.RemoveAll(c.directory)
}

// Members that were started by the framework of etcd's integration tests.
type framework struct {
	tb      testutil.TB
	cleanUp func()
	cluster *integration.Cluster
}

func startIntegration(count int) (cluster, error) {
	tb, cleanUp := testutil.NewTestingTBProthesis("integration")
	integration.BeforeTestExternal(tb)
	// The usual sockets are Unix sockets, which only the framework's own clients find.
	config := &integration.ClusterConfig{Size: count, UseTCP: true, UseIP: true}
	return &framework{tb, cleanUp, integration.NewCluster(tb, config)}, nil
}

func (c *framework) endpoints() []string {
	return c.cluster.Endpoints()
}

func (c *framework) killLeader() error {
	for _, member := range c.cluster.Members {
		if member.Server.Leader() == member.ID() {
			member.Stop(c.tb)
			return nil
		}
	}
	return errNoLeader
}

func (c *framework) end() {
	c.cluster.Terminate(c.tb)
	c.cleanUp()
}
