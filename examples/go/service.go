// Package service does its work on one machine at a time, also when etcd's leader fails.
package service

import (
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// Work waits for the lock, and then works until it loses the lock or the client is closed.
func Work(client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	if err != nil {
		return err
	}
	defer session.Close()
	lock := concurrency.NewMutex(session, "service/lock")
	if err := lock.Lock(client.Ctx()); err != nil {
		return err
	}
	for client.Ctx().Err() == nil {
		step, err := client.Txn(client.Ctx()).
			If(lock.IsOwner()). // stop when the lock is lost
			Then(clientv3.OpPut("service/worker", lock.Key())).
			Commit()
		if err == nil && !step.Succeeded {
			return concurrency.ErrSessionExpired
		}
		time.Sleep(10 * time.Millisecond) // After an error, the next step tries again.
	}
	return nil
}
