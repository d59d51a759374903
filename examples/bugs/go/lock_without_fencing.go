package main

// Bug: a worker looks at its session only before each batch of writes. It learns too late that its lock is lost.
// Invariant: no holder of the lock writes after a later holder.

import (
	"context"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// The writes of a batch. A pause of the process would have the same effect as a long batch.
const batch = 300

func lockWithoutFencing(end time.Time) {
	for range 2 {
		go func() {
			for client := connect(endpoints...); ; time.Sleep(pause) {
				session := newSession(client, 3)
				workWithLock(client, session)
				session.Orphan()
				retry(func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) {
					revoked, err := client.Revoke(ctx, session.Lease())
					return revoked, unlessExpired(err)
				})
			}
		}()
	}
	time.Sleep(time.Until(end))
}

// workWithLock waits for the lock, and then works until it knows that the lock is lost.
func workWithLock(client *clientv3.Client, session *concurrency.Session) {
	lock := concurrency.NewMutex(session, "lock")
	if lock.Lock(session.Ctx()) != nil {
		return
	}
	holder := lock.Header().Revision // A later holder has a higher number.
	write := clientv3.OpPut("holder", strconv.FormatInt(holder, 10), clientv3.WithPrevKV())
	var conditions []clientv3.Cmp // BUG: the write succeeds without the lock.
	if *fixed {
		conditions = append(conditions, lock.IsOwner()) // FIX: etcd checks the lock with each write.
	}
	for count := 0; count%batch != 0 || session.Ctx().Err() == nil; count++ {
		time.Sleep(pause)
		written := retry(func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return client.Txn(ctx).If(conditions...).Then(write).Commit()
		})
		if !written.Succeeded {
			return
		}
		before, _ := strconv.ParseInt(string(written.Responses[0].GetResponsePut().GetPrevKv().GetValue()), 10, 64)
		check(before <= holder, "holder %d of the lock has written after holder %d", holder, before)
	}
}
