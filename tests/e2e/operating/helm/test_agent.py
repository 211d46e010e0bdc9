"""The agent's pod and network policy of the Kubernetes page. Nothing here enforces the policy."""

import base64
import json
import shlex
import subprocess

import pytest
import yaml

from harness import wait_until

from .chart import EXAMPLES, GATEWAY, render
from .control_plane import RESTRICTED
from .shell import NAMESPACE, NEEDS_ROOT
from .test_admission import pods
from .test_page import GATEWAY_CONFIG, add_gateway, install

DAY_MS = 86_400_000
UPSTREAMS = f"""{GATEWAY_CONFIG}
mode = "transparent"
hosts = ["billing.test"]
"""
AGENT = f"""#!/bin/sh
curl -s https://billing.test/refunds -d 1 -w '%{{http_code}}\\n'
ringfence lease exec --scope orders/1 -- echo leased
ringfence lease exec --scope orders/2 -- echo leased
ringfence approval approve apr_{"0" * 26} --fingerprint sha256:{"0" * 64}
ringfence run create wider
"""


def test_policy_selects_the_api_and_the_gateway_but_not_the_peer_port():
    policy, _job = yaml.safe_load_all((EXAMPLES / "agent.yaml").read_text())
    rule, _dns = policy["spec"]["egress"]
    [peer] = rule["to"]
    assert peer["namespaceSelector"]["matchLabels"] == {"kubernetes.io/metadata.name": NAMESPACE}
    reached = {
        port["name"]
        for pod in pods(render({"gateway": GATEWAY}).values())
        if peer["podSelector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
        for port in pod["spec"]["containers"][0].get("ports", [])
        if {"port": port["containerPort"]} in rule["ports"]
    }
    assert reached == {"api", "gateway"}


def service_hosts(operator):
    """Return a hosts file with every pod of each Service."""
    return "".join(
        f"{pod.network.address} {name}.{NAMESPACE}.svc\n"
        for name, service in operator.plane.list(NAMESPACE, "services").items()
        for pod in list(operator.kubelet.pods.values())
        if pod.is_selected(service)
    )


def run_pod(operator, spec, binary):
    """Run the command on the pod network. The system's programs and a private /run stand in for the image."""
    [container], [volume] = spec["containers"], spec["volumes"]
    secrets = {
        name: {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}
        for name, secret in operator.plane.list("agents", "secrets").items()
    }
    files = {"/run/my-agent": AGENT, "/run/hosts": service_hosts(operator), "/run/bin/ringfence": ""}
    for key, text in secrets[volume["secret"]["secretName"]].items():
        files[f"{container['volumeMounts'][0]['mountPath']}/{key}"] = text
    env = {"PATH": "/run:/run/bin:/usr/bin:/bin"}
    for entry in container["env"]:
        source = entry.get("valueFrom", {}).get("secretKeyRef")
        env[entry["name"]] = secrets[source["name"]][source["key"]] if source else entry["value"]
    user = spec["securityContext"]["runAsUser"]
    steps = [
        "mount -t tmpfs tmpfs /run",
        *(f"printf %s {shlex.quote(text)} | install -D /dev/stdin {path}" for path, text in files.items()),
        f"mount --bind {shlex.quote(str(binary))} /run/bin/ringfence",
        "mount --bind /run/hosts /etc/hosts",
        f"exec setpriv --reuid {user} --regid {user} --clear-groups {shlex.join(container['command'])}",
    ]
    command = [*operator.kubelet.network.attach().enter, "unshare", "--mount", "sh", "-ec", "\n".join(steps)]
    return subprocess.run(command, env=env, cwd="/", capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.long
@NEEDS_ROOT
def test_pod_has_only_the_permissions_of_a_lasting_run(operator, cleanup, binaries):
    install(operator)
    operator.follow("Create a tenant")
    add_gateway(operator, cleanup, UPSTREAMS)
    operator.run("cp agents/ca.pem gateway-ca.pem")

    # The simulated port forward cannot reach the API server, so the block runs in two parts.
    create = "kubectl create namespace agents\n"
    restrict = f"kubectl label namespace agents {' '.join(map('='.join, RESTRICTED.items()))}\n"
    operator.follow("Confine an agent", lambda script: script.split(create)[0])
    operator.follow("Confine an agent", lambda script: create + restrict + script.split(create)[1])
    [pod] = wait_until("the pod is admitted", lambda: operator.plane.list("agents", "pods")).values()

    result = run_pod(operator, pod["spec"], binaries.ringfence)
    assert result.stdout.split() == ["201", "leased"], result.stderr
    assert "outside_allowance" in result.stderr and result.stderr.count("forbidden") == 2, result.stderr
    path = "/v1/runs/" + json.loads((operator.directory / "run.json").read_text())["id"]
    run = operator.send("ringfence", operator.token("default/orchestrator"), "GET", path).json()
    assert run["state"] == "active" and run["expires_in_ms"] > 29 * DAY_MS
