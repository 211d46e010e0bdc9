"""A guarded example service."""

import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import httpx

from .api import HTTP
from .binaries import Binaries
from .ports import reserve_port
from .process import Process
from .wait import wait_until


class Service:
    """`examples/NAME` on a SQLite file or PostgreSQL DSN. `binaries` may change between starts."""

    process: Process

    def __init__(
        self,
        name: str,
        directory: Path,
        binaries: Binaries,
        urls: Sequence[str],
        db: str | Path | None = None,
    ) -> None:
        port = reserve_port()
        self.name = name
        self.binaries = binaries
        self.url = f"http://127.0.0.1:{port}"
        self.db = db or directory / f"{name}.sqlite"
        self._output = directory / f"{name}-{port}"
        self._args = ["--listen", f"127.0.0.1:{port}", "--cluster", ",".join(urls), "--db", self.db]

    def start(self, *args: str) -> "Service":
        """Start the service and wait until it listens."""
        process = self.process = Process([self.binaries.example(self.name), *self._args, *args], self._output)
        wait_until(f"{self.name} listens", lambda: "listening" in process.stdout or not process.running)
        assert process.running, f"{self.name} exited: {process.stderr}"
        return self

    def kill(self) -> None:
        if hasattr(self, "process"):
            self.process.kill()

    def get(self, path: str) -> httpx.Response:
        return HTTP.get(self.url + path)

    def write(
        self,
        method: str,
        path: str,
        grant: str,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
        key: str | None = None,
    ) -> httpx.Response:
        guarded = {"Ringfence-Grant": grant, "Idempotency-Key": f'"{key or uuid.uuid4()}"', **(headers or {})}
        return HTTP.request(method, self.url + path, headers=guarded, json=body)
