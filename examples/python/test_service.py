"""The fixture `kvorum_cluster` is from the package kvorum: `pip install ../../clients/python`."""

import subprocess
import sys

import pyetcd
import pytest

from service import connect


@pytest.fixture
def services(kvorum_cluster):
    """Runs the service twice, until the end of the test."""
    command = [sys.executable, "service.py", *kvorum_cluster.endpoints]
    processes = [subprocess.Popen(command) for _ in range(2)]
    yield
    for process in processes:
        process.kill()
        process.wait()


def watch(endpoints, key):
    """Yields all values that the key gets, also when a member fails."""
    client, revision = connect(endpoints), 1
    while True:
        try:
            for event in client.watch(key, start_revision=revision)[0]:
                revision = event.mod_revision + 1
                yield event.value
        except pyetcd.Etcd3Exception:
            pass


def test_only_one_works(kvorum_cluster, services):
    workers = watch(kvorum_cluster.endpoints, "service/worker")

    first = next(workers)
    kvorum_cluster.kill("leader")
    for _ in range(50):
        assert next(workers) == first, "the worker lost its lock with the leader"

    kvorum_cluster.advance_clock("1m")  # The lease of the lock expires.
    second = next(worker for worker in workers if worker != first)
    for _ in range(50):
        assert next(workers) == second, "two workers at the same time"
