"""Real nodes and a gateway use the chart's proxy, and the nodes serve the console under a path."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from harness import wait_until

from .chart import documented_values
from .kubelet import UNVERIFIED
from .shell import NEEDS_ROOT

pytestmark = [pytest.mark.long, NEEDS_ROOT]

PASSWORD = "the-proxy-password"


class RecordingProxy(BaseHTTPRequestHandler):
    def do_CONNECT(self):
        self.server.tunnels.add((self.path, self.headers["Proxy-Authorization"]))
        self.send_error(502)


def test_outbound_calls_reach_the_proxy_with_its_password(operator, cleanup):
    bridge = operator.kubelet.network.bridge
    proxy = cleanup.enter_context(
        bridge.call(lambda: ThreadingHTTPServer((bridge.address, 0), RecordingProxy))
    )
    proxy.tunnels = set()
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    cleanup.callback(proxy.shutdown)

    examples = json.dumps(documented_values() | documented_values("proxy"))
    values = json.loads(examples.replace("example.com", "example.test"))
    values["proxy"]["url"] = "http://{}:{}".format(*proxy.server_address)
    values["gateway"] = {
        "replicas": 1,
        "tokenSecret": "gateway-token",
        "insecurePlaintext": True,
        "upstreams": {"states": {"preset": "terraform", "url": "https://states.example.test"}},
    }
    (operator.directory / "values.json").write_text(json.dumps(values))
    operator.create_keys()
    operator.run(
        f"""kubectl create secret generic proxy-login --from-literal=password={PASSWORD}
        kubectl create secret generic ringfence-extra --from-literal=oidc.secret=x \\
          --from-literal=pager.secret=whsec_{base64.b64encode(bytes(range(32))).decode()}
        helm install ringfence cluster/helm/ringfence --values values.json"""
    )
    operator.wait_for_members([1, 2, 3])
    operator.follow("Create a tenant")
    operator.run(
        """kubectl create secret generic gateway-token --from-file=default/gateway.token
        helm upgrade ringfence cluster/helm/ringfence --reuse-values --set gateway.enabled=true
        kubectl rollout status deployment ringfence-gateway"""
    )

    def get(url, **options):
        return bridge.call(lambda: httpx.get(url, verify=UNVERIFIED, trust_env=False, timeout=30, **options))

    console = f"https://{operator.kubelet.pods['ringfence-0'].network.address}:7101/ringfence/ui"
    assert '"/ringfence/ui/' in get(f"{console}/").text
    get(f"{console}/auth/oidc", headers={"Host": "ops.example.test"})

    body = {"name": "agent", "allow": ["states/prod"]}
    run = operator.send("ringfence", operator.token("default/orchestrator"), "POST", "/v1/runs", body).json()
    [gateway] = [pod for name, pod in list(operator.kubelet.pods.items()) if "gateway" in name]
    get(
        f"http://{gateway.network.address}:7300/states/prod",
        headers={"Authorization": f"Bearer {run['token']}"},
    )

    login = "Basic " + base64.b64encode(f"ringfence:{PASSWORD}".encode()).decode()
    expected = {("login.example.test:443", login), ("states.example.test:443", login)}
    wait_until(f"the proxy has {expected}", lambda: expected <= proxy.tunnels, 10)
