package main

// Bug: a watch that has ended is resumed without a revision, so the events in between are lost.
// Invariant: the cache of an agent has no gap.

import (
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Each member has an agent next to it, which uses only this member.
func watchFromNow(end time.Time) {
	go produce(connect(endpoints...))
	for _, endpoint := range endpoints {
		go followJobs(connect(endpoint))
	}
	time.Sleep(time.Until(end))
}

// The client itself resumes a watch after a broken connection, but not after "no leader".
func followJobs(client *clientv3.Client) {
	ctx := clientv3.WithRequireLeader(client.Ctx())
	cache, next := load(client)
	for from := next; ; time.Sleep(3 * pause) {
		changes := client.Watch(ctx, jobs, clientv3.WithPrefix(), clientv3.WithRev(from))
		from = 0 // BUG: the next watch begins at the revision that is current then.
		for change := range changes {
			for _, event := range change.Events {
				job := cache.add(event.Kv.Value)
				check(cache[job-1], "the resumed watch has missed job %d", job-1)
				next = event.Kv.ModRevision + 1
			}
			if change.CompactRevision != 0 {
				cache, next = load(client)
				from = next
			}
		}
		if *fixed {
			from = next // FIX: it begins after the last event.
		}
	}
}
