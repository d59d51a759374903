"""Checks that the objects of enforced.yaml are enforced at once: after the start, a save and both kinds of reset.

This process runs already and keeps its connection, so its first request comes as early as that of any test.
"""

import base64
import http.client
import json
import os
import ssl
import subprocess
import tempfile
import time
import urllib.parse

ADMISSION = "/apis/admissionregistration.k8s.io"
HOOKS = f"{ADMISSION}/v1/mutatingwebhookconfigurations/hooks"
POLICIES = f"{ADMISSION}/v1/validatingadmissionpolicies"
BINDINGS = f"{ADMISSION}/v1/validatingadmissionpolicybindings"
MUTATIONS = f"{ADMISSION}/v1beta1/mutatingadmissionpolicies"
MUTATION_BINDINGS = f"{ADMISSION}/v1beta1/mutatingadmissionpolicybindings"
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
FIELDS = "/spec/versions/0/schema/openAPIV3Schema/properties"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
FLAGS = "--feature-gates=MutatingAdmissionPolicy=true --runtime-config=admissionregistration.k8s.io/v1beta1=true"


def api(method, path, body=None):
    media_type = "application/json-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {token}", "Content-Type": media_type}
    server.request(method, path, body and json.dumps(body), headers)
    return server.getresponse().read().decode()


def lamp(watts):
    body = {"apiVersion": "shop.example/v1", "kind": "Lamp", "metadata": {"name": "a"}, "watts": watts}
    return api("POST", "/apis/shop.example/v1/namespaces/default/lamps?dryRun=All", body)


def create(path):
    return api("POST", f"{path}?dryRun=All", {"metadata": {"name": "a"}})


def replace(path, pointer, value):
    api("PATCH", path, [{"op": "replace", "path": pointer, "value": value}])


def forbid_config_maps():
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}
    spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]}
    api("POST", POLICIES, {"metadata": {"name": "none"}, "spec": spec})
    api("POST", BINDINGS, {"metadata": {"name": "none"}, "spec": {"policyName": "none", "validationActions": ["Deny"]}})


def add_crd():
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": "desks", "kind": "Desk"}
    spec = {"group": "shop.example", "scope": "Cluster", "names": names, "versions": [version]}
    api("POST", CRDS, {"metadata": {"name": "desks.shop.example"}, "spec": spec})


# What must hold, and how a test ends that.
RULES = {
    # Kubernetes stops following ConfigMaps for good once no binding needs them, so this is the first.
    "parameter": (lambda: "too bright" in lamp(500), lambda: replace(f"{CONFIG_MAPS}/limits", "/data/watts", "900")),
    "added policy": (lambda: "denied" not in create(CONFIG_MAPS), forbid_config_maps),
    "added CRD": (lambda: "desks" not in api("GET", "/apis/shop.example/v1"), add_crd),
    "binding": (lambda: "too bright" in lamp(500), lambda: api("DELETE", f"{BINDINGS}/watts")),
    "mutation": (lambda: '"colour":"red"' in lamp(5), lambda: api("DELETE", f"{MUTATIONS}/colour")),
    "webhook": (lambda: "failed calling webhook" in create("/api/v1/namespaces"), lambda: api("DELETE", HOOKS)),
    "schema": (
        lambda: "greater than or equal to 1" in lamp(0),
        lambda: replace(f"{CRDS}/lamps.shop.example", f"{FIELDS}/watts/minimum", 0),
    ),
}


def check_start():
    assert "caBundle" in api("GET", HOOKS)
    for name, (holds, _) in RULES.items():
        assert holds(), f"the {name} is wrong after the start"


def check_reset(reset, names):
    for name in names:
        holds, change = RULES[name]
        change()
        deadline = time.monotonic() + 60
        while holds():
            assert time.monotonic() < deadline, f"the change of the {name} has no effect"
            time.sleep(0.02)
        reset()
        assert holds(), f"the {name} is wrong after a reset"
        for path in POLICIES, BINDINGS, MUTATIONS, MUTATION_BINDINGS, CRDS:
            assert "kvorum-" not in api("GET", path), f"{path} has a probe"


def ask(operation):
    control = http.client.HTTPConnection(urllib.parse.urlsplit(ready["store"]["control"]).netloc)
    control.request("POST", f"/kubernetes/{operation}")
    answer = control.getresponse()
    assert answer.status == 200, answer.read()


def state(operation):
    variables = {name: value for name, value in ready["variables"].items() if value is not None}
    subprocess.run([os.environ["KVORUM"], "state", operation, f"{work}/state"], env=variables, check=True)


command = [os.environ["KVORUM"], "kubernetes", "--write-out=json", "--apply=enforced.yaml", "--webhook=shop/hooks"]
with subprocess.Popen([*command, f"--api-server-flags={FLAGS}"], stdout=subprocess.PIPE) as plane:
    try:
        trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        ready = json.loads(plane.stdout.readline())
        with open(ready["variables"]["KUBECONFIG"]) as file:
            config = json.load(file)
        cluster, token = config["clusters"][0]["cluster"], config["users"][0]["user"]["token"]
        trust.load_verify_locations(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        server = http.client.HTTPSConnection(urllib.parse.urlsplit(cluster["server"]).netloc, context=trust)
        check_start()
        ask("save")
        check_reset(lambda: ask("reset"), RULES)
        with tempfile.TemporaryDirectory() as work:
            state("save")
            check_reset(lambda: state("reset"), ["binding"])
        # The API server needs longer to read a large CRD.
        parts = {f"part{number}": {"type": "string", "description": "x" * 100} for number in range(3000)}
        replace(f"{CRDS}/lamps.shop.example", f"{FIELDS}/parts", {"type": "object", "properties": parts})
        api("DELETE", f"{MUTATIONS}/colour")
        forbid_config_maps()
        ask("save")
        assert "denied" in create(CONFIG_MAPS), "a new policy is not enforced after a save"
        check_reset(lambda: ask("reset"), ["schema", "schema"])
    finally:
        plane.terminate()
