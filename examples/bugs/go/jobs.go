package main

// The keys that the programs with watches follow: jobs/1, jobs/2 and so on.

import (
	"context"
	"strconv"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const jobs = "jobs/"

// The number of the last job that is known to be stored.
var produced atomic.Int64

// produce adds jobs forever. It stores each one before the next.
func produce(client *clientv3.Client) {
	for ; ; time.Sleep(pause) {
		job := strconv.FormatInt(produced.Load()+1, 10)
		retry(func(ctx context.Context) (*clientv3.PutResponse, error) {
			return client.Put(ctx, jobs+job, job)
		})
		produced.Add(1)
	}
}

// A cache has the numbers of jobs, and 0.
type cache map[int64]bool

// load returns all jobs, and the revision at which a watch continues them.
func load(client *clientv3.Client) (cache, int64) {
	all := retry(func(ctx context.Context) (*clientv3.GetResponse, error) {
		return client.Get(ctx, jobs, clientv3.WithPrefix())
	})
	loaded := cache{0: true}
	for _, kv := range all.Kvs {
		loaded.add(kv.Value)
	}
	return loaded, all.Header.Revision + 1
}

// add adds the job with this value, and returns its number.
func (cache cache) add(value []byte) int64 {
	job, _ := strconv.ParseInt(string(value), 10, 64)
	cache[job] = true
	return job
}
