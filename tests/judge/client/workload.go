package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// The numbers are those of tests/compat/workload/library.rs, which describes the workload.
const (
	sessionTTL   = 10
	bulkWatchers = 3
	writePause   = 20 * time.Millisecond
	callTimeout  = 10 * time.Second
	catchUpTime  = 60 * time.Second

	droppedReads        = 200
	droppedReadInterval = 500 * time.Millisecond
	droppedReadTimeout  = 30 * time.Millisecond
)

// gaps keeps the longest time between two calls of note. Only one goroutine may call note.
type gaps struct {
	last    time.Time
	longest atomic.Int64
}

func (g *gaps) note() {
	if !g.last.IsZero() {
		g.longest.Store(max(g.longest.Load(), time.Since(g.last).Milliseconds()))
	}
	g.last = time.Now()
}

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	return value
}

// work prints "ready", and runs the workload until its input ends. It then prints one line with the lost
// sessions, whether the lock was lost, the missing events, the failed writes, and the longest gaps between
// writes and between events, in milliseconds.
func work(client *clientv3.Client, watches, sessionCount int, readsBulk, givesUp bool) {
	ctx := context.Background()
	var events, failedWrites atomic.Int64
	var writeGaps, eventGaps gaps
	count := func(responses clientv3.WatchChan, each func()) {
		for response := range responses {
			events.Add(int64(len(response.Events)))
			each()
		}
	}
	for n := range watches {
		go count(client.Watch(ctx, fmt.Sprint("item/", n)), func() {})
	}
	go count(client.Watch(ctx, "item/", clientv3.WithPrefix()), eventGaps.note)
	running, stop := context.WithCancel(ctx)
	for range bulkWatchers {
		responses := client.Watch(ctx, "bulk/", clientv3.WithPrefix())
		go func() {
			if !readsBulk {
				<-running.Done()
			}
			count(responses, func() {})
		}()
	}
	var sessions []*concurrency.Session
	for range sessionCount {
		sessions = append(sessions, must(concurrency.NewSession(client, concurrency.WithTTL(sessionTTL))))
	}
	lock := concurrency.NewMutex(sessions[0], "lock")
	must(0, lock.Lock(ctx))

	written := make(chan struct{})
	go func() {
		defer close(written)
		writeGaps.note()
		for n := 0; running.Err() == nil; n++ {
			call, cancel := context.WithTimeout(ctx, callTimeout)
			if _, err := client.Put(call, fmt.Sprint("item/", n%watches), "value"); err != nil {
				failedWrites.Add(1)
			} else {
				writeGaps.note()
			}
			cancel()
			time.Sleep(writePause)
		}
		writeGaps.note()
	}()
	go func() {
		for running.Err() == nil {
			short, cancel := context.WithTimeout(ctx, time.Second)
			client.Watch(short, "short")
			<-short.Done()
			cancel()
		}
	}()
	if givesUp {
		go giveUp(running, client)
	}
	fmt.Println("ready")
	_, _ = io.Copy(io.Discard, os.Stdin)
	stop()
	<-written

	missing := int64(-1)
	for began := time.Now(); missing != 0 && time.Since(began) < catchUpTime; time.Sleep(100 * time.Millisecond) {
		missing = expectedEvents(client) - events.Load()
	}
	lostSessions, lostLock := 0, 0
	for _, session := range sessions {
		if session.Ctx().Err() != nil || must(client.TimeToLive(ctx, session.Lease())).TTL < 0 {
			lostSessions++
		}
	}
	if sessions[0].Ctx().Err() != nil || must(client.Get(ctx, lock.Key())).Count == 0 {
		lostLock = 1
	}
	fmt.Println(lostSessions, lostLock, missing, failedWrites.Load(), writeGaps.longest.Load(), eventGaps.longest.Load())
}

func giveUp(running context.Context, client *clientv3.Client) {
	for running.Err() == nil {
		reads, cancel := context.WithTimeout(running, droppedReadTimeout)
		for range droppedReads {
			go func() { _, _ = client.Get(reads, "item/0") }()
		}
		<-reads.Done()
		cancel()
		time.Sleep(droppedReadInterval)
	}
}

func expectedEvents(client *clientv3.Client) int64 {
	ctx := context.Background()
	expected := bulkWatchers * must(client.Get(ctx, "bulk/", clientv3.WithPrefix(), clientv3.WithCountOnly())).Count
	for _, item := range must(client.Get(ctx, "item/", clientv3.WithPrefix(), clientv3.WithKeysOnly())).Kvs {
		// Its own watcher and that of the prefix get each version.
		expected += 2 * item.Version
	}
	return expected
}
