package main

// Bug: a watch does not require a leader. If its member is cut off, it stays open and gets nothing.
// Invariant: an agent does not go on serving old jobs from a member that says it has no leader.

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A member ends the watches that require a leader after three election timeouts without one. The limit
// of probes is for an election timeout of 200 ms. With etcd's default of 1 s, it must be five times that.
const (
	probeInterval = 200 * time.Millisecond
	probesMax     = 9
)

// Each member has an agent next to it, which uses only this member.
func watchWithoutLeader(end time.Time) {
	go produce(connect(endpoints...))
	for _, endpoint := range endpoints {
		go func() {
			for client := connect(endpoint); ; time.Sleep(pause) {
				serveCache(client)
			}
		}()
	}
	time.Sleep(time.Until(end))
}

// serveCache takes its cache for current as long as its watch is open.
func serveCache(client *clientv3.Client) {
	cache, next := load(client)
	ctx := client.Ctx() // BUG: nothing ends the watch if the member has no leader.
	if *fixed {
		ctx = clientv3.WithRequireLeader(ctx) // FIX: the member ends it.
	}
	changes := client.Watch(ctx, jobs, clientv3.WithPrefix(), clientv3.WithRev(next))
	probes := time.Tick(probeInterval)
	for leaderless := 0; ; {
		select {
		case change, isOpen := <-changes:
			if !isOpen {
				return
			}
			for _, event := range change.Events {
				cache.add(event.Kv.Value)
			}
			leaderless = 0
		case <-probes:
			if leaderless++; !saysNoLeader(client) {
				leaderless = 0
			}
			job := produced.Load()
			check(cache[job] || leaderless < probesMax, "a watch waits for job %d on a member without a leader", job)
		}
	}
}

// saysNoLeader asks on the connection of the watch. Client.Status would open another one each time.
func saysNoLeader(client *clientv3.Client) bool {
	ctx, cancel := context.WithTimeout(client.Ctx(), time.Second)
	defer cancel()
	status, err := pb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
	return err == nil && status.Leader == 0
}
