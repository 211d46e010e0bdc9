"""Runs a pod's container as a local process, in a read-only root with only the binary and its libraries."""

import copy
import re
import shlex
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness import REPOSITORY

from .network import Namespace


def with_config_map_values(pod: Any, config_maps: Mapping[str, Any]) -> Any:
    """Resolve the variables from ConfigMaps, and drop an optional one if its ConfigMap is missing."""
    pod = copy.deepcopy(pod)
    entries = pod["spec"]["containers"][0].get("env", [])
    for entry in list(entries):
        if reference := entry.get("valueFrom", {}).get("configMapKeyRef"):
            del entry["valueFrom"]
            if reference["name"] in config_maps or not reference.get("optional"):
                entry["value"] = config_maps[reference["name"]]["data"][reference["key"]]
            else:
                entries.remove(entry)
    return pod


def environment(pod: Any) -> dict[str, str]:
    """Return the variables of the image and the container."""
    image = (REPOSITORY / "cluster/container/Dockerfile").read_text()
    variables = dict(
        pair.split("=", 1) for line in re.findall(r"(?m)^ENV (.+)", image) for pair in line.split()
    )
    for entry in pod["spec"]["containers"][0].get("env", []):
        if "valueFrom" in entry:
            section, field = entry["valueFrom"]["fieldRef"]["fieldPath"].split(".")
            variables[entry["name"]] = pod[section][field]
        else:
            variables[entry["name"]] = entry["value"]
    return variables


def command(pod: Any) -> list[str]:
    variables = environment(pod)
    args = pod["spec"]["containers"][0]["args"]
    return ["ringfence", *(re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], arg) for arg in args)]


def write_launcher(
    directory: Path, pod: Any, binary: Path, hosts: Path, volumes: Mapping[str, Path], network: Namespace
) -> Path:
    """Write a script that runs its arguments in the container. Its mounts are private to each run."""
    [container] = pod["spec"]["containers"]
    assert container["securityContext"]["readOnlyRootFilesystem"]
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", binary], text=True))
    mounts = [(Path(path), path, "ro") for path in (*libraries, "/dev/null", "/dev/urandom")]
    mounts += [
        (binary, "/usr/bin/ringfence", "ro"),
        (hosts, "/etc/hosts", "ro"),
        (Path("/proc"), "/proc", "rw"),
    ]
    for mount in container["volumeMounts"]:
        mounts.append((volumes[mount["name"]], mount["mountPath"], "ro" if mount.get("readOnly") else "rw"))

    root = directory / "root"
    steps = [["mount", "--bind", "-o", "ro", str(root), str(root)]]
    for source, path, access in mounts:
        target = root / path.lstrip("/")
        (target if source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
        target.touch()
        steps.append(["mount", "--rbind", "-o", access, str(source), str(target)])
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")

    user = "--userspec={runAsUser}:{runAsGroup}".format(**pod["spec"]["securityContext"])
    group = f"--groups={pod['spec']['securityContext']['fsGroup']}"
    variables = [f"{name}={value}" for name, value in environment(pod).items()]
    steps.append(
        [
            "exec",
            "setpriv",
            "--no-new-privs",
            "env",
            "-i",
            *variables,
            "/usr/sbin/chroot",
            user,
            group,
            str(root),
        ]
    )
    inner = " && ".join(map(shlex.join, steps)) + ' "$@"'
    launcher = directory / "launch"
    outer = shlex.join([*network.enter, "unshare", "--mount", "sh", "-c", inner, "sh"])
    launcher.write_text(f'#!/bin/sh\nexec {outer} "$@"\n')
    launcher.chmod(0o755)
    return launcher
