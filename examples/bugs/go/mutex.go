package main

// No bug: three workers take turns with a lock. A worker whose session ends stops, and opens a new one.
// Invariant: there are never two holders.

import (
	"context"
	"log"
	"os"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	mutexTTL = 5 // Seconds.
	// A turn is much shorter than the TTL.
	mutexTurn = 2 * time.Second
	// How long to wait for a last turn after the work.
	mutexPatience = 45 * time.Second
)

func mutex(end time.Time) {
	var holders atomic.Int64
	for range 3 {
		go func() {
			for client := connect(endpoints...); ; time.Sleep(pause) {
				session := newSession(client, mutexTTL)
				for takeTurn(session, &holders) == nil {
					time.Sleep(pause)
				}
				// A session is not used after an error: a late Unlock would release its next lock.
				session.Orphan()
			}
		}()
	}
	time.Sleep(time.Until(end))
	for before := checks.Load(); checks.Load() == before; time.Sleep(pause) {
		if time.Since(end) > mutexPatience {
			log.Print("no worker has got the lock in the end")
			os.Exit(2)
		}
	}
}

// takeTurn waits for the lock, holds it until the turn or the session ends, and releases it.
func takeTurn(session *concurrency.Session, holders *atomic.Int64) error {
	alive := clientv3.WithRequireLeader(session.Ctx())
	lock := concurrency.NewMutex(session, "mutex")
	if err := lock.Lock(alive); err != nil {
		return err
	}
	turn, endTurn := context.WithTimeout(alive, mutexTurn)
	defer endTurn()
	if turn.Err() == nil {
		count := holders.Add(1)
		check(count == 1, "%d workers hold the lock", count)
		<-turn.Done()
		holders.Add(-1)
	}
	ctx, cancel := context.WithTimeout(alive, time.Second)
	defer cancel()
	return lock.Unlock(ctx)
}
