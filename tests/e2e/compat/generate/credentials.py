"""Writes a project for which `gateway add` has stored the programs that issue credentials."""

import json
import subprocess
from contextlib import closing
from pathlib import Path

from gateway.credentials.plugin import kubeconfig
from harness.gateway import MockUpstream, Reply

from .build import Build
from .files import pack, write_json

API_VERSION = "client.authentication.k8s.io/v1"
# The credential shows a cloud's variable, a kept one, one of the gateway, and a file of the project.
TOKEN = "canary-$AWS_PROFILE-$OWN_ACCOUNT-${OWN_ROLE:-unset}-$(cat .env)"
OUTPUTS = {
    "aws": {"Version": 1, "AccessKeyId": "ASIA1", "SecretAccessKey": "canary-Vw2Rt8", "SessionToken": TOKEN},
    "kubernetes": {"apiVersion": API_VERSION, "kind": "ExecCredential", "status": {"token": TOKEN}},
}


def write(build: Build, scratch: Path, output: Path) -> None:
    root = scratch.resolve()
    project, programs = root / "project", root / "programs"
    project.mkdir(parents=True)
    programs.mkdir()
    (project / "gateway.toml").write_text('listen = "127.0.0.1:0"\n')
    (project / ".env").write_text("copied")
    for name, printed in OUTPUTS.items():
        (programs / name).touch(mode=0o700)
        (programs / name).write_text(f"#!/bin/sh\ncat <<END\n{json.dumps(printed)}\nEND\n")

    # These variables end up in the fixture, so none may be inherited.
    env = {
        "PATH": "/usr/bin:/bin",
        "HOME": str(root / "home"),
        "XDG_STATE_HOME": str(root / "state"),
        "KUBECONFIG": str(root / "kubeconfig"),
        "AWS_PROFILE": "limited",
        "OWN_ACCOUNT": "agents",
    }

    def add(*args: str | Path) -> None:
        command = [build.binaries.ringfence, "gateway", "add", *args, "--keep-env", "OWN_ACCOUNT"]
        subprocess.run(command, stdin=subprocess.DEVNULL, cwd=project, env=env, check=True)

    with closing(MockUpstream()) as upstream:
        upstream.default = Reply(200, {})
        user = {"exec": {"apiVersion": API_VERSION, "command": str(programs / "kubernetes")}}
        (root / "kubeconfig").write_text(kubeconfig(f"{upstream.url}/kubernetes", user))
        add("kubernetes", "--name", "kubernetes", "--context", "prod")
        add("s3", f"{upstream.url}/aws", "--name", "aws", "--credential-process", programs / "aws")

    assert len(list(root.glob("state/**/.env"))) == len(OUTPUTS)
    added = {"root": str(root), "url": upstream.url, "token": "canary-limited-agents-owner-copied"}
    write_json(root / "added.json", added)
    pack(output / "gateway-programs.tar.xz", [project, programs, root / "state", root / "added.json"])
