package main

// Bug: after "required revision has been compacted", a watch goes on at the oldest revision that is left.
// Invariant: the cache has no gap.

import (
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func watchCompacted(end time.Time) {
	client := connect(endpoints...)
	go produce(client)
	go func() {
		for cache, next := load(client); ; time.Sleep(pause) {
			for change := range client.Watch(client.Ctx(), jobs, clientv3.WithPrefix(), clientv3.WithRev(next)) {
				for _, event := range change.Events {
					job := cache.add(event.Kv.Value)
					check(cache[job-1], "job %d was compacted, and is not in the cache", job-1)
					next = event.Kv.ModRevision + 1
				}
				if change.CompactRevision != 0 {
					next = change.CompactRevision // BUG: the events before this are skipped.
					if *fixed {
						cache, next = load(client) // FIX: read everything again.
					}
				}
			}
		}
	}()
	time.Sleep(time.Until(end))
}
