package main

// Bug: a service registers itself once. If its session ends, it runs on, and nobody finds it.
// Invariant: the registration of a running service is not missing for much longer than its TTL.

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	registration    = "services/web"
	registrationTTL = 4 // Seconds.
	// The client notices the end of a session within this time.
	noticeTime = (registrationTTL + 1) * time.Second
	// So many more lookups may fail after that, because the machine can be slow.
	missesMax = 10
)

func lostSession(end time.Time) {
	client := connect(endpoints...)
	session := register(client) // BUG: nothing looks at the session again.
	var missingSince time.Time
	for misses := 0; time.Now().Before(end) || !missingSince.IsZero() && !*noCheck; time.Sleep(pause) {
		if *fixed && session.Ctx().Err() != nil { // FIX: register again when it has ended.
			session, missingSince, misses = register(client), time.Time{}, 0
		}
		found := retry(func(ctx context.Context) (*clientv3.GetResponse, error) {
			return client.Get(ctx, registration)
		})
		switch {
		case found.Count > 0:
			missingSince, misses = time.Time{}, 0
		case missingSince.IsZero():
			missingSince = time.Now()
		case time.Since(missingSince) > noticeTime:
			misses++
		}
		check(misses <= missesMax, "the service runs, but has not been registered for more than %v", noticeTime)
	}
}

func register(client *clientv3.Client) *concurrency.Session {
	session := newSession(client, registrationTTL)
	retry(func(ctx context.Context) (*clientv3.PutResponse, error) {
		put, err := client.Put(ctx, registration, "up", clientv3.WithLease(session.Lease()))
		return put, unlessExpired(err)
	})
	return session
}
