// Copies each key below greetings/ to a file. With --fixed, it survives the loss of a member.
package main

import (
	"context"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	ctx := context.Background()
	config := clientv3.Config{Endpoints: strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ",")}
	if slices.Contains(os.Args, "--fixed") {
		// Pings notice a member that hangs.
		config.DialKeepAliveTime, config.DialKeepAliveTimeout = 10*time.Second, 3*time.Second
		// A member that is partitioned from the others ends such calls.
		ctx = clientv3.WithRequireLeader(ctx)
	}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	for {
		log.Print(follow(ctx, client))
		time.Sleep(200 * time.Millisecond)
	}
}

// follow reads the keys, and watches them from the revision of that read.
func follow(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	read, cancelRead := context.WithTimeout(ctx, 3*time.Second)
	defer cancelRead()
	found, err := client.Get(read, "greetings/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	for _, kv := range found.Kvs {
		save(kv.Key, kv.Value)
	}
	for response := range client.Watch(ctx, "greetings/", clientv3.WithPrefix(), clientv3.WithRev(found.Header.Revision+1)) {
		if response.Err() != nil {
			return response.Err()
		}
		for _, event := range response.Events {
			save(event.Kv.Key, event.Kv.Value)
		}
	}
	return ctx.Err()
}

func save(key, value []byte) {
	file := filepath.Join(os.Getenv("KVORUM_TEST_DIRECTORY"), filepath.Base(string(key)))
	if err := os.WriteFile(file, value, 0o644); err != nil {
		log.Fatal(err)
	}
}
