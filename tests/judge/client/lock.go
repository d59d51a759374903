package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// contend takes the lock again and again, for tests/compat/locks.rs. As its holder, it puts its fencing
// token into the key "fenced", and prints "<token> <from> <until>": it held the lock between these times,
// in microseconds since 1970. After the release it tries the same write, which must be refused.
func contend(client *clientv3.Client, name string, timeout time.Duration) {
	for {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(2))
		if err != nil {
			time.Sleep(10 * time.Millisecond)
			continue
		}
		for err == nil {
			err = hold(session, name, timeout)
		}
		// After an error, the key may be left.
		_ = session.Close()
	}
}

func hold(session *concurrency.Session, name string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	client, mutex := session.Client(), concurrency.NewMutex(session, name)
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	from, isOwner := time.Now(), mutex.IsOwner()
	own, err := client.Get(ctx, mutex.Key())
	if err != nil || len(own.Kvs) == 0 {
		return fmt.Errorf("the lock is lost: %w", err)
	}
	token := own.Kvs[0].CreateRevision
	put := clientv3.OpPut("fenced", fmt.Sprint(token))
	until := time.Now()
	written, err := client.Txn(ctx).If(isOwner).Then(put).Commit()
	if err != nil {
		return err
	}
	if written.Succeeded {
		fmt.Println(token, from.UnixMicro(), until.UnixMicro())
	}
	if err := mutex.Unlock(ctx); err != nil {
		return err
	}
	_, err = client.Txn(ctx).If(isOwner).Then(clientv3.OpPut("late", fmt.Sprint(token))).Commit()
	return err
}
