"""The CLI commands that write and read audit exports."""

import json
import subprocess
from pathlib import Path
from typing import Any

from harness import Api, Cluster


def export(cluster: Cluster, reader: Api, file: Path, *args: str) -> Path:
    cluster.cli("audit", "export", file, *args, token=reader.token)
    return file


def decrypt(cluster: Cluster, file: Path) -> subprocess.CompletedProcess[str]:
    key_file = cluster.directory / "audit.key"
    return cluster.binaries.cli("audit", "decrypt", file, "--key-file", key_file, check=False)


def records(cluster: Cluster, file: Path) -> list[Any]:
    """Verify an export against the cluster's keys and return its decrypted records."""
    keys = file.with_suffix(".jwks")
    keys.write_bytes(cluster.leader().get("/.well-known/jwks.json").content)
    cluster.binaries.cli("audit", "verify", file, "--keys", keys)
    result = decrypt(cluster, file)
    assert result.returncode == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]
