import json
import os
import subprocess
import sys
import urllib.request

import pyetcd
import pytest

from service import connect


class Cluster:
    """A cluster of three members, which can fail when the test says so."""

    def __init__(self, started):
        self.control, self.endpoints = started["control"], started["endpoints"]

    def do(self, action):
        """Causes a fault, and returns when it has taken effect."""
        urllib.request.urlopen(f"{self.control}/{action}", data=b"").close()

    def watch(self, key):
        """Yields all values that the key gets, also when a member fails."""
        client, revision = connect(self.endpoints), 1
        while True:
            try:
                for event in client.watch(key, start_revision=revision)[0]:
                    revision = event.mod_revision + 1
                    yield event.value
            except pyetcd.Etcd3Exception:
                pass


@pytest.fixture
def cluster():
    """Starts the kvorum in $KVORUM, or else in $PATH. The cluster ends with the test."""
    command = [os.environ.get("KVORUM", "kvorum"), "test-cluster"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        yield Cluster(json.loads(process.stdout.readline()))
        process.terminate()


@pytest.fixture
def start():
    """Starts Python programs, and kills them after the test."""
    processes = []
    yield lambda *command: processes.append(subprocess.Popen([sys.executable, *command]))
    for process in processes:
        process.kill()
        process.wait()
