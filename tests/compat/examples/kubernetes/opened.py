"""A failed command prints its writes, and its cluster and a backup can be opened without any effect."""

import base64
import json
import os
import re
import select
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

KVORUM = os.environ["KVORUM"]


def kubectl(words, stdin=None):
    done = subprocess.run(["kubectl", *shlex.split(words)], input=stdin, text=True, capture_output=True, check=False)
    return done.stdout + done.stderr


def create(api_version, kind, name, **fields):
    text = json.dumps({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields})
    output = kubectl("create -f -", text)
    assert output.endswith(" created\n"), output


def create_crd(kind, versions, **more):
    schema = {"openAPIV3Schema": {"type": "object"}}
    versions = [{"name": name, "served": True, "storage": name == "v1", "schema": schema} for name in versions]
    names = {"plural": f"{kind.lower()}s", "kind": kind}
    spec = {"group": "shop.example", "scope": "Cluster", "names": names, "versions": versions, **more}
    create("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{kind.lower()}s.shop.example", spec=spec)
    deadline = time.monotonic() + 120
    while "No resources found" not in (output := kubectl(f"get {kind}")):
        assert time.monotonic() < deadline, output


def fail(port):
    """The command of the first control plane. Its objects name the port in each way that leads to a connection."""
    kubectl("create deployment web --image=shop/web:1")
    kubectl("scale deployment web --replicas=3")
    Path("web.json").write_text(kubectl("get deployment web -o json"))
    history = subprocess.check_output(["kvorum", "history", "/registry/deployments/default/web"], text=True)
    assert "(Deployment default/web) by kubectl\n    .spec.replicas: 1 -> 3\n" in re.sub(".*generation.*\n", "", history)
    kubectl("delete deployment web")
    kubectl("create secret generic db --from-literal=password=hunter2")
    kubectl("create configmap settings --as=system:serviceaccount:shop:manager")
    kubectl("create service clusterip web --tcp=80")
    kubectl("create clusterrolebinding all --clusterrole=cluster-admin --group=system:authenticated")

    create_crd("Lamp", ["v1"])
    create("shop.example/v1", "Lamp", "red")
    kubectl("delete crd lamps.shop.example")

    hook = {"clientConfig": {"url": f"https://127.0.0.1:{port}"}}
    conversion = {"strategy": "Webhook", "webhook": {**hook, "conversionReviewVersions": ["v1"]}}
    create_crd("Desk", ["v1"])
    create("shop.example/v1", "Desk", "oak")
    second = {"name": "v2", "served": True, "storage": False, "schema": {"openAPIV3Schema": {"type": "object"}}}
    patch = [
        {"op": "add", "path": "/spec/versions/-", "value": second},
        {"op": "replace", "path": "/spec/conversion", "value": conversion},
    ]
    kubectl(f"patch crd desks.shop.example --type=json -p '{json.dumps(patch)}'")
    create("v1", "Service", "api", spec={"type": "ExternalName", "externalName": "localhost"})
    service = {"namespace": "default", "name": "api", "port": int(port)}
    spec = {"group": "api.example", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
    spec |= {"service": service, "insecureSkipTLSVerify": True}
    create("apiregistration.k8s.io/v1", "APIService", "v1.api.example", spec=spec)
    rules = [{"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["*"]}]
    hook |= {"name": "all.shop.example", "sideEffects": "None", "admissionReviewVersions": ["v1"], "rules": rules}
    create("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "all", webhooks=[hook])
    subprocess.run(["kvorum", "snapshot", "save", "backup.db"], check=True)
    sys.exit(3)


def read_failure():
    assert kubectl("get deployment web -o json") == Path("web.json").read_text()
    assert "kvorum-read-only" in kubectl("delete deployment web")


def read_deleted_crd():
    assert kubectl("get lamps -o name") == "lamp.shop.example/red\n"
    assert base64.b64decode(kubectl("get secret db -o jsonpath={.data.password}")) == b"hunter2"


def read_backup():
    assert "desk.shop.example/oak\n" in kubectl("get desks.v1.shop.example -o name")
    assert "connects to nothing" in kubectl("get desks.v2.shop.example")
    assert kubectl("get service web -o jsonpath={.spec.clusterIP}").startswith("10.96.")
    assert "encrypted" in kubectl("get secret db")
    assert "Forbidden" in kubectl("delete service web")


def run(words, step, *arguments):
    command = [*words, "--", sys.executable, __file__, step, *arguments]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr, flush=True)
    return done.returncode, done.stderr


def main():
    os.environ["KVORUM_FAILURES"] = "failures"
    key = {"name": "one", "secret": base64.b64encode(os.urandom(32)).decode()}
    resources = [{"resources": ["secrets"], "providers": [{"aesgcm": {"keys": [key]}}]}]
    config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    Path("keys.json").write_text(json.dumps(config))
    flags = f"--encryption-provider-config={Path.cwd()}/keys.json --service-cluster-ip-range=10.96.0.0/16"
    # The port refuses the connections of the first control plane.
    server = socket.socket()
    server.bind(("127.0.0.1", 0))
    code, output = run([KVORUM, "kubernetes", f"--api-server-flags={flags}"], "fail", str(server.getsockname()[1]))
    assert code == 3
    server.listen()

    files = sorted(Path("failures").iterdir())
    assert [(file.suffix, file.stat().st_mode & 0o777) for file in files] == [(".db", 0o600), (".txt", 0o600)]
    whole = files[1].read_text()
    assert "hunter2" not in output + whole and "kubectl create secrets default/db" in whole
    assert "kubectl as shop:manager create configmaps in default is refused with 403" in output
    scaled = re.search(r"(\d+) +[\d.]+s kubectl patch Deployment default/web .spec.replicas: 1 -> 3\n", output)
    deleted = re.search(r"(\d+) +[\d.]+s kubectl delete CustomResourceDefinition lamps", whole)
    assert scaled and deleted

    *printed, _ = shlex.split(output.splitlines()[-1])
    assert run(["env", *printed, scaled[1]], "read_failure")[0] == 0
    assert run(["env", *printed, deleted[1]], "read_deleted_crd")[0] == 0
    code, output = run(["env", *printed, "1"], "read_failure")
    assert code == 125 and "has only the revisions from" in output

    backup = Path("backup.db").read_bytes()
    code, output = run([KVORUM, "kubernetes", "--open=backup.db"], "read_backup")
    assert code == 0 and "are encrypted" in output and "desks.v1.shop.example" in output
    assert "another version" not in output
    assert Path("backup.db").read_bytes() == backup
    assert not select.select([server], [], [], 0)[0], "an opened cluster has made a connection"


if len(sys.argv) > 1:
    globals()[sys.argv[1]](*sys.argv[2:])
else:
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        main()
