"""Writes the baselines of the SDKs' public APIs."""

import shutil
from pathlib import Path

from .build import Build
from .files import pack


def write(build: Build, scratch: Path, output: Path) -> None:
    sdk = build.source / "sdk"
    python, typescript = scratch / "python", scratch / "typescript"
    ignored = shutil.ignore_patterns("sql", "__pycache__", "*.js", "LICENSE-*")
    shutil.copytree(sdk / "python/src", python, ignore=ignored)
    shutil.copytree(sdk / "typescript/dist", typescript / "dist", ignore=ignored)
    shutil.copy(sdk / "typescript/package.json", typescript)
    pack(output / "sdk-api.tar.xz", [python, typescript])
