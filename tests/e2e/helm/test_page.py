"""The commands of the Kubernetes page run as printed, from the installation to a restore."""

import base64
import os
import re
import shutil
import socket
import ssl
import threading
import uuid
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx
import pytest

from docs.pages import blocks, read
from gateway.real.support import program
from harness import REPOSITORY, Process, holds_for, wait_until

from .chart import PAGE
from .control_plane import RESTRICTED
from .kubelet import UNVERIFIED, Kubelet

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="creating network and mount namespaces needs root"),
]

NAMESPACE = "ringfence"
# These subcommands need a kubelet. A block that forwards a port runs in the network namespace of a node.
KUBECTL = """
kubectl() {
  case $1 in
    exec) "$PODS/$2/launch" "${@:4}" ;;
    logs) cat "$PODS/${2#job/}"/container.{out,log} ;;
    port-forward) ;;
    *) command kubectl "$@" ;;
  esac
}
"""
GATEWAY_CONFIG = """
[upstreams.billing]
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


class Operator:
    """A shell with the tools of the page, and a client of the Services."""

    def __init__(self, directory, binaries, control_plane, kubelet):
        self.directory, self.plane, self.kubelet = directory, control_plane, kubelet
        tools = [binaries.ringfence, program("helm", "helm"), program("kubectl", "kubernetes")]
        self.env = {
            "PATH": ":".join([*(str(Path(tool).parent) for tool in tools), os.environ["PATH"]]),
            "HOME": str(directory),
            "KUBECONFIG": shutil.copy(control_plane.kubeconfig, directory),
            "PODS": str(kubelet.directory),
            "no_proxy": "*",
        }
        (directory / "cluster").symlink_to(REPOSITORY / "cluster")

    def run(self, script):
        functions = KUBECTL + re.search(r"(?ms)^store_keys\(\) \{.*?^\}\n", read(PAGE))[0]
        enter = self.kubelet.pods["ringfence-0"].network.enter if "port-forward" in script else []
        command = [*enter, "bash", "-euo", "pipefail", "-c", functions + script]
        shell = Process(command, self.directory / "shell", self.env, cwd=self.directory)
        try:
            wait_until(f"this ends:\n{script}", lambda: self.kubelet.check() or not shell.running, 180)
        finally:
            shell.kill()
        assert shell.wait() == 0, f"{script}\n{shell.stdout}{shell.stderr}"
        return shell.stdout

    def follow(self, heading, edit=lambda script: script):
        """Run the shell blocks of one section."""
        section = re.search(rf"(?ms)^#+ {heading}\n(.*?)^## ", read(PAGE))[1]
        return self.run(edit("".join(re.findall(r"(?ms)^```sh\n(.*?)^```", section))))

    def send(self, service, token, method, path, body=None, ca_file="prod/client/ca.pem"):
        """Send a request to a ready pod of a Service, and verify the certificate for the Service's name."""
        manifest = self.plane.list(NAMESPACE, "services")[service]
        tls = ssl.create_default_context(cafile=self.directory / ca_file)
        headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": str(uuid.uuid4())}
        extensions = {"sni_hostname": f"{service}.{NAMESPACE}.svc"}

        def attempt():
            for pod in list(self.kubelet.pods.values()):
                if pod.ready and pod.is_selected(manifest):
                    url = f"https://{pod.network.address}:{pod.port(manifest['spec']['ports'][0]['targetPort'])}"
                    with httpx.Client(base_url=url, verify=tls, trust_env=False, timeout=30) as client:
                        response = client.request(
                            method, path, headers=headers, json=body, extensions=extensions
                        )
                    if response.status_code != 503:
                        return response

        response = wait_until(f"{service} serves {path}", lambda: self.kubelet.network.bridge.call(attempt))
        assert response.is_success, response.text
        return response

    def token(self, file):
        return (self.directory / f"{file}.token").read_text().strip()

    def cluster(self):
        return self.send("ringfence", self.token("prod/client/operator"), "GET", "/v1/cluster").json()

    def wait_for_members(self, ids):
        self.run("kubectl rollout status statefulset ringfence")
        wait_until(f"the members are {ids}", lambda: [each["id"] for each in self.cluster()["nodes"]] == ids)

    def pids(self, *names):
        return [self.kubelet.pods[name].process.pid for name in names]


@pytest.fixture
def operator(tmp_path, binaries, control_plane):
    with closing(Kubelet(control_plane, NAMESPACE, binaries.ringfence, tmp_path / "pods")) as kubelet:
        yield Operator(tmp_path, binaries, control_plane, kubelet)


def install(operator):
    operator.follow("Run on Kubernetes")
    operator.run("kubectl label namespace ringfence " + " ".join(map("=".join, RESTRICTED.items())))
    operator.follow("Install")
    operator.wait_for_members([1, 2, 3])
    stored = operator.plane.list(NAMESPACE, "secrets")["ringfence-keys"]["data"].values()
    assert (operator.directory / "prod/ca/ca-key.pem").read_bytes() not in map(base64.b64decode, stored)
    assert operator.kubelet.probe(operator.kubelet.pods["ringfence-0"], "livenessProbe")


def add_gateway(operator, cleanup):
    bridge = operator.kubelet.network.bridge
    upstream = cleanup.enter_context(bridge.call(lambda: HTTPServer((bridge.address, 0), Upstream)))
    threading.Thread(target=upstream.serve_forever, daemon=True).start()
    cleanup.callback(upstream.shutdown)
    (operator.directory / "gateway.toml").write_text(GATEWAY_CONFIG.format(*upstream.server_address))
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
    (operator.directory / "values.yaml").write_text(blocks(PAGE, "yaml")[0])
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
    lose_all_volumes(operator)
