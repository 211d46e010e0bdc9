"""The commands of the Kubernetes page run as printed, from the installation to a restore."""

import base64
import json
import os
import re
import socket
import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import yaml

from harness import holds_for, wait_until

from .chart import documented_values
from .control_plane import RESTRICTED
from .kubelet import UNVERIFIED
from .shell import NAMESPACE, NEEDS_ROOT

pytestmark = [pytest.mark.long, NEEDS_ROOT]

GATEWAY_CONFIG = """
[upstreams.billing]
mode = "explicit"
url = "http://{}:{}"
auth = {{ type = "bearer", secret_file = "billing.token" }}
routes = [{{ method = "POST", path = "/refunds", resource = "orders/1", action = "refund" }}]
"""
UPSTREAM_TOKEN = "the-upstream-credential"
LEASE = {"write_set": [{"scope": "orders/1", "mode": "exclusive"}], "ttl_ms": 600_000}


class Upstream(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(201 if self.headers["Authorization"] == f"Bearer {UPSTREAM_TOKEN}" else 401)
        self.end_headers()


def install(operator):
    operator.follow("Run on Kubernetes")
    operator.run("kubectl label namespace ringfence " + " ".join(map("=".join, RESTRICTED.items())))
    operator.follow("Install")
    operator.wait_for_members([1, 2, 3])
    stored = operator.plane.list(NAMESPACE, "secrets")["ringfence-keys"]["data"].values()
    assert (operator.directory / "prod/ca/ca-key.pem").read_bytes() not in map(base64.b64decode, stored)
    assert operator.kubelet.probe(operator.kubelet.pods["ringfence-0"], "livenessProbe")


def add_gateway(operator, cleanup, config=GATEWAY_CONFIG):
    bridge = operator.kubelet.network.bridge
    upstream = cleanup.enter_context(bridge.call(lambda: HTTPServer((bridge.address, 0), Upstream)))
    threading.Thread(target=upstream.serve_forever, daemon=True).start()
    cleanup.callback(upstream.shutdown)
    (operator.directory / "gateway.toml").write_text(config.format(*upstream.server_address))
    (operator.directory / "billing.token").write_text(UPSTREAM_TOKEN)
    operator.run(
        """ringfence cluster certs --dir agents --name agents --node 1=ringfence-gateway.ringfence.svc
        mv agents/node-1.pem gateway.pem; mv agents/node-1-key.pem gateway-key.pem"""
    )
    operator.follow("Add the gateway")


def renew_certificates(operator):
    def served(pod):
        with UNVERIFIED.wrap_socket(socket.create_connection((pod.network.address, pod.port("api")))) as tls:
            return ssl.DER_cert_to_PEM_cert(tls.getpeercert(binary_form=True))

    def all_served():
        pods = [operator.kubelet.pods[f"ringfence-{ordinal}"] for ordinal in range(3)]
        return operator.kubelet.network.bridge.call(lambda: {served(pod) for pod in pods})

    old = all_served()
    operator.follow("Renew the certificates")
    wait_until("all nodes serve new certificates", lambda: not old & all_served())


def lose_volume(operator):
    """The pod restarts empty under its old ID, and waits without becoming ready."""
    operator.run(
        """kubectl delete pvc data-ringfence-2 --wait=false
        kubectl delete pod ringfence-2
        kubectl wait --for=create pod/ringfence-2
        kubectl wait --for=jsonpath='{.status.containerStatuses[0].started}'=true pod/ringfence-2"""
    )
    pod = operator.kubelet.pods["ringfence-2"]
    wait_until("the node reports its lost data", lambda: "replace" in pod.process.stderr)
    assert operator.kubelet.probe(pod, "livenessProbe") and not operator.kubelet.probe(pod, "readinessProbe")


def configure_nodes(operator):
    """Apply the page's example values, which causes a rolling restart."""
    (operator.directory / "values.yaml").write_text(yaml.safe_dump(documented_values()))
    (operator.directory / "pager.secret").write_bytes(b"whsec_" + base64.b64encode(os.urandom(32)))
    operator.run(
        """kubectl create secret generic ringfence-extra --from-file=pager.secret --from-literal=oidc.secret=x
        helm upgrade ringfence cluster/helm/ringfence --reuse-values --values values.yaml"""
    )
    operator.wait_for_members([1, 2, 4])


def back_up_and_restore(operator, last_id):
    before = operator.cluster()
    operator.env["BACKUP"] = re.search(r"ringfence-[^/\s]+\.backup", operator.follow("Back up"))[0]
    operator.follow("Restore", lambda script: script.replace("cluster add 4", f"cluster add {last_id}"))
    operator.wait_for_members([1, 2, last_id])
    after = operator.cluster()
    assert after["cluster"] == before["cluster"] and after["incarnation"] != before["incarnation"]


def lose_all_volumes(operator):
    """Empty nodes form no cluster from a changed list of IDs, even if it starts with the founders."""
    operator.run(
        """kubectl delete statefulset ringfence --cascade=foreground
        kubectl delete pvc --selector app.kubernetes.io/component=node
        kubectl delete configmap ringfence-restored
        store_keys 1 2 3 4
        helm upgrade ringfence cluster/helm/ringfence --reuse-values --set 'nodeIds={1,2,3,4}'"""
    )

    def nodes():
        return [
            pod for name, pod in list(operator.kubelet.pods.items()) if re.fullmatch(r"ringfence-\d", name)
        ]

    wait_until("four nodes run", lambda: operator.kubelet.check() or sum(pod.started for pod in nodes()) == 4)
    holds_for("no node is ready", lambda: not any(pod.ready for pod in nodes()), 5)


def test_page(operator, cleanup):
    install(operator)
    # With the founding list, the empty nodes must join the restored one instead of forming a cluster.
    back_up_and_restore(operator, last_id=3)
    operator.follow("Create a tenant")
    founded, pids = operator.cluster(), operator.pids("ringfence-0", "ringfence-1")
    add_gateway(operator, cleanup)
    orchestrator = operator.token("default/orchestrator")
    run = operator.send("ringfence", orchestrator, "POST", "/v1/runs", {"name": "agent"}).json()["token"]
    operator.send("ringfence", run, "POST", "/v1/leases", LEASE)

    def write():
        return operator.send(
            "ringfence-gateway", run, "POST", "/billing/refunds", {}, "agents/ca.pem"
        ).status_code

    assert write() == 201
    renew_certificates(operator)
    lose_volume(operator)
    operator.follow("Replace a node")
    operator.wait_for_members([1, 2, 4])
    assert operator.pids("ringfence-0", "ringfence-1") == pids
    assert operator.cluster()["incarnation"] == founded["incarnation"]
    assert write() == 201
    configure_nodes(operator)
    assert not set(pids) & set(operator.pids("ringfence-0", "ringfence-1"))
    assert write() == 201

    back_up_and_restore(operator, last_id=4)
    operator.run("rm -r default")
    operator.follow("Create a tenant")
    status = "ringfence --cluster-dir default --url https://localhost:7101 gateway status --output json"
    assert json.loads(operator.run(f"kubectl port-forward service/ringfence 7101\n{status}"))["frozen"]
    lose_all_volumes(operator)
