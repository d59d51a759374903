package service

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// connect returns a client that uses all members.
func connect(t *testing.T, endpoints []string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// watch returns all values that the key gets.
func watch(t *testing.T, endpoints []string, key string) <-chan string {
	values := make(chan string)
	changes := connect(t, endpoints).Watch(t.Context(), key, clientv3.WithRev(1))
	go func() {
		for change := range changes {
			for _, event := range change.Events {
				values <- string(event.Kv.Value)
			}
		}
	}()
	return values
}
