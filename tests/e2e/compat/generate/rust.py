"""Replaces the copy of the previous release's Rust guide programs."""

import shutil
from pathlib import Path

from ..programs.rust_programs import COPY, sources
from ..releases import PREVIOUS
from .build import Build


def write(_build: Build, _scratch: Path, _output: Path) -> None:
    shutil.rmtree(COPY, ignore_errors=True)
    for file, text in sources(PREVIOUS).items():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
