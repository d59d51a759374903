// A user of etcd's official client, with its defaults and all endpoints. It runs until its standard input ends.
//
// With -watches, it runs the workload of workload.go. Otherwise it contends for the lock of -lock: see lock.go.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	endpoints := flag.String("endpoints", "127.0.0.1:2379", "comma separated")
	timeout := flag.Duration("timeout", 5*time.Second, "of every request")
	lock := flag.String("lock", "", "the name of a lock to contend for")
	user := flag.String("user", "", "the user to log in as")
	password := flag.String("password", "", "of that user")
	watches := flag.Int("watches", 0, "the watches of the workload")
	sessions := flag.Int("sessions", 1, "the sessions of the workload")
	readsBulk := flag.Bool("read-bulk", true, "whether the workload reads its large events before its end")
	givesUp := flag.Bool("give-up", false, "whether the workload has reads that end before their responses")
	flag.Parse()

	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(*endpoints, ","),
		Username:  *user,
		Password:  *password,
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer client.Close()
	if *watches > 0 {
		work(client, *watches, *sessions, *readsBulk, *givesUp)
		return
	}
	go contend(client, *lock, *timeout)
	_, _ = io.Copy(io.Discard, os.Stdin)
}
