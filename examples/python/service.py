"""A service that works on one machine at a time, also when etcd's leader fails."""

import sys
import time

import pyetcd


def connect(endpoints):
    members = (endpoint.removeprefix("http://").split(":") for endpoint in endpoints)
    return pyetcd.MultiEndpointEtcd3Client(
        [pyetcd.Endpoint(host, port, secure=False, time_retry=1) for host, port in members],
        timeout=5,
        failover=True,
    )


def work(client):
    """Waits for the lock, and then works until it loses the lock."""
    lock = client.lock("service", ttl=10)
    lock.acquire(timeout=None)
    held = True
    while held:
        time.sleep(0.01)
        try:
            lock.refresh()
            held, _ = client.transaction(
                compare=[
                    client.transactions.value(lock.key) == lock.uuid,  # stop when the lock is lost
                ],
                success=[client.transactions.put("service/worker", lock.uuid)],
                failure=[],
            )
        except pyetcd.Etcd3Exception:
            pass  # The next step uses another member.


if __name__ == "__main__":
    etcd = connect(sys.argv[1:])
    while True:
        try:
            work(etcd)
        except pyetcd.Etcd3Exception:
            time.sleep(0.1)
