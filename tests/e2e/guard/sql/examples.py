"""The `releases` example of each framework, as a process."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote, urlencode

from psycopg.conninfo import conninfo_to_dict

from harness import REPOSITORY, Binaries, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.process import environment

SDK_EXAMPLES = ("fastapi", "django", "express")
LANGUAGES = ("rust", *SDK_EXAMPLES)


def database_url(dsn: str) -> str:
    options = conninfo_to_dict(dsn)
    return (
        f"postgresql://{options.pop('user')}@/{options.pop('dbname')}?{urlencode(options, quote_via=quote)}"
    )


class Example:
    """Runs within a `with` block, and keeps its port across restarts. `token` has the `target` role."""

    process: Process

    def __init__(
        self, kind: str, directory: Path, dsn: str, nodes: Sequence[str], token: str | None = None
    ) -> None:
        self.kind = kind
        self.dsn = dsn
        self._port = reserve_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self._output = directory / f"{kind}-{self._port}"
        self._nodes = ",".join(nodes)
        self._token = token
        self._env = {
            "PORT": str(self._port),
            "DATABASE_URL": database_url(dsn),
            "PYTHONPATH": str(REPOSITORY / "examples/python"),
            "RINGFENCE_URL": self._nodes,
            **({"RINGFENCE_TOKEN": token} if token else {}),
        }

    def __enter__(self) -> "Example":
        if self.kind == "django":
            migrate = ["-m", "django", "migrate", "--fake-initial", "--settings", "django_releases.settings"]
            subprocess.run([sys.executable, *migrate], env=environment(self._env), check=True)
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()

    def start(self) -> None:
        process = self.process = Process(self._command(), self._output, self._env)
        try:
            wait_until(f"{self.kind} responds", lambda: not process.running or HTTP.get(self.url), 120)
            assert process.running, process.stderr
        except BaseException:
            process.kill()
            raise

    def _command(self) -> list[object]:
        if self.kind == "rust":
            flags = ["--listen", f"127.0.0.1:{self._port}", "--db", self.dsn, "--cluster", self._nodes]
            token = ["--token", self._token] if self._token else []
            return [Binaries.from_environment().example("releases"), *flags, *token]
        if self.kind == "express":
            return ["node", REPOSITORY / "sdk/typescript/examples/express/server.js"]
        app = {"fastapi": "fastapi_releases:app", "django": "django_releases.asgi:application"}[self.kind]
        return [sys.executable, "-m", "uvicorn", app, "--port", self._port, "--no-access-log"]
