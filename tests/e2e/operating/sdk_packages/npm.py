"""Installs the npm tarball into an empty project."""

import json
import shutil
from pathlib import Path

from harness import REPOSITORY

from .commands import run

SDK = REPOSITORY / "sdk/typescript"
MANIFEST = json.loads((SDK / "package.json").read_text())
ENTRY_POINTS = [f"ringfence{name[1:]}" for name in MANIFEST["exports"] if not name.endswith(".json")]
PEERS = list(MANIFEST["peerDependencies"])
OFFLINE = {"DO_NOT_TRACK": "1", "NO_UPDATE_NOTIFIER": "1", "npm_config_update_notifier": "false"}


def create_project(source: Path, project: Path) -> Path:
    """Pack `source`, delete it, and install the tarball in a CommonJS project. Return the tarball."""
    project.mkdir()
    (source / "sdk/typescript/node_modules").symlink_to(SDK / "node_modules")
    run("npm", "pack", "--pack-destination", project, cwd=source / "sdk/typescript", **OFFLINE)
    shutil.rmtree(source)
    [tarball] = project.glob("*.tgz")
    (project / "package.json").write_text("{}")
    install(project, tarball)
    return tarball


def install(project: Path, *packages: object) -> None:
    run("npm", "install", "--prefer-offline", "--no-audit", "--no-fund", *packages, cwd=project, **OFFLINE)


def pinned(*packages: str) -> list[str]:
    """Add the versions that the SDK is developed with."""
    return [f"{name}@{MANIFEST['devDependencies'][name]}" for name in packages]
