package service

import "testing"

func TestOnlyOneWorks(t *testing.T) {
	cluster := startCluster(t)
	steps := cluster.watch(t, "service/worker")
	for range 2 {
		client := cluster.connect(t)
		go func() {
			for client.Ctx().Err() == nil {
				_ = Work(client) // After an error, it waits for the lock again.
			}
		}()
	}

	first := <-steps
	cluster.do(t, "kill-leader")
	for range 50 {
		if <-steps != first {
			t.Fatal("the worker lost its lock with the leader")
		}
	}

	cluster.do(t, "advance-clock/1m") // The lease of the lock expires.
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
