package service

import (
	"testing"
	"time"

	"kvorum"
)

func TestOnlyOneWorks(t *testing.T) {
	cluster := kvorum.StartCluster(t, kvorum.Options{})
	steps := watch(t, cluster.Endpoints, "service/worker")
	for range 2 {
		client := connect(t, cluster.Endpoints)
		go func() {
			for client.Ctx().Err() == nil {
				_ = Work(client) // After an error, it waits for the lock again.
			}
		}()
	}

	first := <-steps
	cluster.Kill(t, "leader")
	for range 50 {
		if <-steps != first {
			t.Fatal("the worker lost its lock with the leader")
		}
	}

	cluster.AdvanceClock(t, time.Minute) // The lease of the lock expires.
	second := <-steps
	for second == first {
		second = <-steps
	}
	for range 50 {
		if <-steps != second {
			t.Fatal("two workers at the same time")
		}
	}
}
