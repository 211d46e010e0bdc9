"""Writes files that users keep: gateway configurations, Helm values and the directory of `cluster init`."""

import json
import secrets
import shutil
from pathlib import Path

from gateway.real.sshd import KeyPair
from operating.helm.chart import variants

from ..transparent.presets import PRESETS, SECRET_FILES, preset_writes
from ..transparent.upstreams import preset_config
from .build import Build
from .files import pack, write_json

VERSION = '{"metadata": {"name": "flags", "resourceVersion": "7"}, "data": {"b": "1", "a": "2"}}'
CONFIGMAPS = "/kubernetes/api/v1/namespaces/prod/configmaps"
ISSUES = "/gitea/api/v1/repos/Owner/APP/issues"
REFUND = "/billing/eu/Shop/orders/007/refunds/a%2Fb?z=1&expand=x:y"
EXAMPLES = ("gitea.toml", "kubernetes.toml", "webdav.toml")
SECRETS = ("gitea.token", "kubernetes.token", "webdav.password", "secret", "key-id", *SECRET_FILES)
# For each configuration, the arguments of `gateway check`.
CHECKS: dict[str, list[list[str]]] = {
    "container.toml": [[]],
    "gitea.toml": [
        ["GET", f"{ISSUES}?state=open&page=2"],
        ["POST", ISSUES, "--body", '{"title": "Disk full", "body": "95%"}'],
        ["PATCH", f"{ISSUES}/01", "--body", '{"state": "closed"}', "--header", 'If-Match: "1"'],
    ],
    "kubernetes.toml": [
        ["POST", f"{CONFIGMAPS}?fieldManager=agent", "--body", VERSION],
        ["PUT", f"{CONFIGMAPS}/flags", "--body", VERSION],
    ],
    "webdav.toml": [["MOVE", "/dav/a/b.txt", "--header", "Destination: /dav/c.txt"]],
    "transparent-keys.toml": [["PUT", "/wiki/pages/a", "--body", '{"parent": "b", "password": "c"}']],
    "every-key.toml": [
        ["POST", REFUND, "--body", '{"ticket": 8, "amount": 10.10}', "--header", "Stripe-Account: acct_1"],
        ["GET", "/basic/reports/1"],
        ["DELETE", "/oauth/users/1", "--header", 'If-Match: "1"'],
        ["PUT", "/s3/logs/2024/a.txt", "--body", "text", "--header", "Content-Type: text/plain"],
        ["POST", "/web1/commands/restart", "--body", '{"unit": "api"}'],
        ["POST", "/web1/exec", "--body", '{"command": "uptime"}'],
    ],
}


def write(build: Build, scratch: Path, output: Path) -> None:
    deployment = scratch / "deployment"
    scratch.mkdir()
    build.binaries.cli("cluster", "init", "--dir", deployment, "--node", "1=localhost", "--days", 3650)
    pack(output / "deployment.tar.xz", deployment.iterdir())
    _write_gateway_configs(build, deployment, scratch / "gateway", output)
    _write_helm_values(build, scratch, output)


def _write_gateway_configs(build: Build, deployment: Path, directory: Path, output: Path) -> None:
    directory.mkdir()
    node, source = deployment / "node-1", build.source
    copies = {
        "container.toml": source / "cluster/container/gateway/gateway.toml",
        **{name: source / "examples/gateway" / name for name in EXAMPLES},
        **dict.fromkeys(("ca.pem", "kubernetes-ca.pem"), node / "ca.pem"),
        "transparent-keys.toml": Path(__file__).with_name("transparent-keys.toml"),
        "cert.pem": node / "node.pem",
        "key.pem": node / "node-key.pem",
    }
    every_key = Path(__file__).with_name("every-key.toml").read_text()
    files = {
        **{name: file.read_text() for name, file in copies.items()},
        **{name: secrets.token_hex(16) for name in SECRETS},
        "web1.key": KeyPair().private,
        "every-key.toml": every_key.replace("HOST_KEY", KeyPair().public),
    }
    arguments = dict(CHECKS)
    for preset, upstream in PRESETS.items():
        for name, options in {f"preset-{preset}.toml": [], f"routes-{preset}.toml": ["--routes"]}.items():
            files[name] = preset_config(build.binaries, preset, *options)
            arguments[name] = _preset_checks(upstream)
    for name, text in files.items():
        (directory / name).touch(mode=0o600)
        (directory / name).write_text(text)

    checks = []
    for name, requests in arguments.items():
        for args in requests:
            result = build.binaries.cli(
                "gateway", "check", "--offline", "--config", directory / name, "--output", "json", *args
            )
            checks.append({"config": name, "args": args, "output": json.loads(result.stdout)})
    write_json(directory / "checks.json", checks)
    pack(output / "gateway-configs.tar.xz", directory.iterdir())


def _preset_checks(upstream: str) -> list[list[str]]:
    return [
        [write.method, write.path, "--body", write.body]
        + [f"--header={name}: {value}" for name, value in write.headers.items()]
        for write in preset_writes("app")
        if write.path.startswith(f"/{upstream}/")
    ]


def _write_helm_values(build: Build, scratch: Path, output: Path) -> None:
    chart = shutil.copytree(build.source / "cluster/helm/ringfence", scratch / "chart")
    write_json(scratch / "overrides.json", variants())
    pack(output / "helm.tar.xz", [chart, scratch / "overrides.json"])
