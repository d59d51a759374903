"""An aggregated API server. It trusts only the API server's certificate, which it looks up as a pod does."""

import http.server
import json
import os
import ssl
import sys
import urllib.request

POD = "/var/run/secrets/kubernetes.io/serviceaccount"
VERSION = "gauges.example.com/v1"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        resource = {"name": "gauges", "singularName": "gauge", "kind": "Gauge", "namespaced": False, "verbs": ["list"]}
        gauge = {"apiVersion": VERSION, "kind": "Gauge", "metadata": {"name": f"for-{self.headers['X-Remote-User']}"}}
        answer = {
            f"/apis/{VERSION}": {"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": VERSION, "resources": [resource]},
            f"/apis/{VERSION}/gauges": {"apiVersion": VERSION, "kind": "GaugeList", "items": [gauge]},
        }.get(self.path.split("?")[0])
        self.send_response(200 if answer else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())


address = os.environ["KUBERNETES_SERVICE_HOST"] + ":" + os.environ["KUBERNETES_SERVICE_PORT"]
request = urllib.request.Request(
    f"https://{address}/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication",
    headers={"Authorization": "Bearer " + open(f"{POD}/token").read()},
)
settings = json.load(urllib.request.urlopen(request, context=ssl.create_default_context(cafile=f"{POD}/ca.crt")))

directory = os.environ["KVORUM_WEBHOOK_CERT_DIR"]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(directory + "/tls.crt", directory + "/tls.key")
context.load_verify_locations(cadata=settings["data"]["requestheader-client-ca-file"])
context.verify_mode = ssl.CERT_REQUIRED
server = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
