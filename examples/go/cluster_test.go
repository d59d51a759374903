package service

import (
	"cmp"
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A cluster of three members, with faults on demand.
type cluster struct {
	Control   string
	Endpoints []string
}

// startCluster starts the kvorum in $KVORUM, or else in $PATH. The cluster ends with the test.
func startCluster(t *testing.T) (started cluster) {
	command := exec.Command(cmp.Or(os.Getenv("KVORUM"), "kvorum"), "test-cluster")
	command.Stderr = os.Stderr
	output, err := command.StdoutPipe()
	check(t, err)
	check(t, command.Start())
	t.Cleanup(func() {
		check(t, command.Process.Signal(syscall.SIGTERM))
		check(t, command.Wait())
	})
	check(t, json.NewDecoder(output).Decode(&started))
	return started
}

// do causes a fault, and returns when it has taken effect.
func (cluster cluster) do(t *testing.T, action string) {
	response, err := http.Post(cluster.Control+"/"+action, "", nil)
	check(t, err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s", action, response.Status)
	}
}

// connect returns a client that uses all members.
func (cluster cluster) connect(t *testing.T) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints})
	check(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// watch returns all values that the key gets.
func (cluster cluster) watch(t *testing.T, key string) <-chan string {
	values := make(chan string)
	changes := cluster.connect(t).Watch(t.Context(), key, clientv3.WithRev(1))
	go func() {
		for change := range changes {
			for _, event := range change.Events {
				values <- string(event.Kv.Value)
			}
		}
	}()
	return values
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
