def test_only_one_works(cluster, start):
    for _ in range(2):
        start("service.py", *cluster.endpoints)
    workers = cluster.watch("service/worker")

    first = next(workers)
    cluster.do("kill-leader")
    for _ in range(50):
        assert next(workers) == first, "the worker lost its lock with the leader"

    cluster.do("advance-clock/1m")  # The lease of the lock expires.
    second = next(worker for worker in workers if worker != first)
    for _ in range(50):
        assert next(workers) == second, "two workers at the same time"
