"""Directories that behave like the kubelet's volumes."""

import base64
import os
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any


def projected_files(
    volume: Any, config_maps: Mapping[str, Any], secrets: Mapping[str, Any]
) -> dict[str, bytes]:
    """Return the content of a projected volume. Raises KeyError if an object or key is missing."""
    files = {}
    for source in volume["sources"]:
        [(kind, reference)] = source.items()
        stored = {"configMap": config_maps, "secret": secrets}[kind][reference["name"]]["data"]
        for item in reference.get("items") or [{"key": key, "path": key} for key in stored]:
            value = stored[item["key"]]
            files[item["path"]] = base64.b64decode(value) if kind == "secret" else value.encode()
    return files


def project(directory: Path, files: Mapping[str, bytes], mode: int, group: int) -> None:
    """Replace the files atomically. Each is a link through `..data`, and the previous version is deleted."""
    directory.mkdir(exist_ok=True)
    link = directory / "..data"
    previous = link.resolve() if link.exists() else None
    if previous and {file.name: file.read_bytes() for file in previous.iterdir()} == files:
        return
    version = Path(tempfile.mkdtemp(prefix="..", dir=directory))
    version.chmod(0o755)
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(mode)
        os.chown(version / name, 0, group)
    (directory / "..new").symlink_to(version.name)
    (directory / "..new").replace(link)
    for name in files:
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")
    if previous:
        shutil.rmtree(previous)


def provision(directory: Path, group: int) -> None:
    """Create a persistent volume as a new file system with `fsGroup` looks."""
    if not directory.exists():
        (directory / "lost+found").mkdir(mode=0o700, parents=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
