"""The services under test, as processes."""

import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

import pytest

from guard.sql.examples import database_url
from harness import REPOSITORY, Binaries, Process, reserve_port, wait_until
from harness.api import HTTP

FILES = {
    f"{language}/{file.stem}": file
    for language, files in {
        "python": (Path(__file__).parent / "python").glob("*.py"),
        "typescript": (REPOSITORY / "sdk/typescript/test/conformance").glob("*.js"),
    }.items()
    for file in sorted(files)
    if not file.name.startswith("_")
}
SERVICES = ("rust/axum", *FILES)
ROUTER = "rust/router"
"""The service of `test_router.py`, which has no external effects and no version column."""
ONE_PER_LANGUAGE = ("rust/axum", "python/fastapi_asyncpg", "typescript/drizzle")


def services(
    chosen: Collection[str] = ONE_PER_LANGUAGE, further: pytest.MarkDecorator = pytest.mark.matrix
) -> Any:
    """Run a test with every service. All but the chosen ones get the mark `further`."""
    assert set(chosen) <= set(SERVICES)
    cases = [pytest.param(name, marks=() if name in chosen else further) for name in SERVICES]
    return pytest.mark.parametrize("service", cases, indirect=True)


class Service:
    """Keeps its port across restarts."""

    process: Process

    def __init__(self, name: str, directory: Path, dsn: str, nodes: Sequence[str]) -> None:
        port = reserve_port()
        self.url = f"http://127.0.0.1:{port}"
        self.dsn, self._node = dsn, nodes[0]
        self.name, self._output = name, directory / "service"
        self._env = {
            "PORT": str(port),
            "DATABASE_URL": database_url(dsn),
            "DATABASE_DSN": dsn,
            "RINGFENCE_URL": ",".join(nodes),
        }

    def start(self, **env: str) -> None:
        if "RINGFENCE_DIR" not in env:
            env["JWKS"] = HTTP.get(f"{self._node}/.well-known/jwks.json").text
        process = self.process = Process(self._command(), self._output, self._env | env)
        try:
            wait_until(f"{self.name} responds", lambda: not process.running or HTTP.get(self.url), 120)
            assert process.running, process.stderr
        except BaseException:
            process.kill()
            raise

    def _command(self) -> list[object]:
        if not (file := FILES.get(self.name)):
            return [Binaries.from_environment().example("conformance"), self.name.removeprefix("rust/")]
        return [sys.executable if file.suffix == ".py" else "node", file]
