"""Runs Helm on the chart, without a cluster."""

import json
import subprocess
from collections.abc import Mapping
from typing import Any

import yaml

from docs.pages import blocks
from gateway.real.support import program
from harness import REPOSITORY

CHART = REPOSITORY / "cluster/helm/ringfence"
PAGE = "operating/kubernetes.md"
GATEWAY = {
    "enabled": True,
    "config": '[upstreams.billing]\nurl = "https://billing.example.com"\n',
    "tokenSecret": "gateway-token",
    "tlsSecret": "gateway-tls",
}


def helm(*args: object, values: Mapping[str, Any]) -> subprocess.CompletedProcess[str]:
    command = [program("helm", "helm"), *map(str, args), str(CHART), "--values=-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)


def render(values: Mapping[str, Any], namespace: str = "ringfence") -> dict[tuple[str, str], Any]:
    """Return the objects by kind and name."""
    result = helm("template", f"--namespace={namespace}", "ringfence", values=values)
    assert result.returncode == 0, result.stderr
    return {
        (each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(result.stdout) if each
    }


def documented_values() -> Any:
    return yaml.safe_load(blocks(PAGE, "yaml")[0])


def variants() -> dict[str, Any]:
    """Return sets of values that together reach every branch of the templates."""
    pod = {
        "podAnnotations": {"example.com/team": "platform"},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "priorityClassName": "system-cluster-critical",
    }
    server = {
        **pod,
        "env": [{"name": "OTEL_EXPORTER_OTLP_ENDPOINT", "value": "http://collector.example:4318"}],
        "service": {"type": "NodePort", "annotations": {"example.com/internal": "true"}},
    }
    storage = {"storage": {"size": "1Ti", "className": "fast"}}
    return {
        "default": {},
        "all-features": {
            "image": {"tag": "1.2.3", "pullSecrets": ["registry"]},
            "founders": 5,
            "nodeIds": [1, 2, 6, 4, 5],
            "keysSecret": "keys",
            "listenHost": "[::]",
            "node": {**documented_values()["node"], **server, **storage, "antiAffinity": "preferred"},
            "gateway": {**GATEWAY, **server, "secrets": ["upstreams"]},
            "backup": {**pod, **storage},
        },
        "restore": {
            "restore": {"file": "monday.backup"},
            "backup": {**pod, "existingClaim": "backups"},
            "gateway": {**GATEWAY, "tlsSecret": "", "insecurePlaintext": True},
        },
    }
