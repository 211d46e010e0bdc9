"""Runs Helm on the chart, without a cluster."""

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from gateway.real.support import program
from harness import REPOSITORY

CHART = REPOSITORY / "cluster/helm/ringfence"
EXAMPLES = REPOSITORY / "cluster/helm/examples"
PAGE = "operating/kubernetes.md"
GATEWAY = {
    "enabled": True,
    "config": '[upstreams.billing]\nmode = "explicit"\nurl = "https://billing.example.com"\n',
    "tokenSecret": "gateway-token",
    "tlsSecret": "gateway-tls",
}


def helm(
    *args: object, values: Mapping[str, Any], chart: Path | None = None
) -> subprocess.CompletedProcess[str]:
    command = [program("helm", "helm"), *map(str, args), str(chart or CHART), "--values=-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)


def render(
    values: Mapping[str, Any],
    namespace: str = "ringfence",
    release: str = "ringfence",
    chart: Path | None = None,
) -> dict[tuple[str, str], Any]:
    """Return the objects by kind and name."""
    result = helm("template", f"--namespace={namespace}", release, values=values, chart=chart)
    assert result.returncode == 0, result.stderr
    objects = yaml.load_all(result.stdout, yaml.CSafeLoader)
    return {(each["kind"], each["metadata"]["name"]): each for each in objects if each}


def documented_values(name: str = "node") -> Any:
    """Return an example that the page links to."""
    return yaml.safe_load((EXAMPLES / f"{name}.yaml").read_text())


def conventional_pod(name: str) -> dict[str, Any]:
    """Return the usual values of a component, marked with its name."""
    zone = {"matchExpressions": [{"key": "zone", "operator": "In", "values": [name]}]}
    apart = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": name}}}
    return {
        "podLabels": {"pod": name},
        "podAnnotations": {"pod": name},
        "affinity": {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [zone]}},
            "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]},
        },
        "topologySpreadConstraints": [{**apart, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}],
        "env": [{"name": "COMPONENT", "value": name}],
        "envFrom": [{"secretRef": {"name": name}}],
        "extraVolumes": [{"name": name, "emptyDir": {}}],
        "extraVolumeMounts": [{"name": name, "mountPath": "/extra"}],
        "initContainers": [{"name": f"init-{name}", "image": "registry.example.test/init"}],
    }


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
    sidecar = {
        "extraContainers": [{"name": "logs", "image": "registry.example.test/logs"}],
        "configMaps": ["ca"],
    }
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
        "conventions": {
            **documented_values("proxy"),
            "commonLabels": {"team": "platform", "tier": "1"},
            "commonAnnotations": {"example.test/owner": "platform"},
            "serviceAccount": {"create": True, "annotations": {"example.test/role": "leases"}},
            "node": {**conventional_pod("node"), **sidecar},
            "gateway": {
                **GATEWAY,
                **conventional_pod("gateway"),
                **sidecar,
                **documented_values("gateway")["gateway"],
            },
            "backup": conventional_pod("backup"),
            "restore": {"file": "monday.backup", "attempt": 2, "freeze": True, "fenceAbove": "7"},
        },
    }
