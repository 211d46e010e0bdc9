"""Runs a guide's programs as its reader would, and checks their results."""

import os
import re
import shlex
import socket
import sys
import uuid
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx

from harness import Binaries, LocalCluster, Postgres, Process, Service, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import MockUpstream

from .compilers import executable_name, type_errors
from .programs import Program, shows

PORT = re.compile(r"(?<![\w.-])(?:3000|7101|7300|8000|808\d)\b")
DATABASE_URL = re.compile(r"""\b(postgres(?:ql)?(?:\+\w+)?)://[^\s"'`]*""")
OFFLINE = {
    "no_proxy": "*",
    "DO_NOT_TRACK": "1",
    "CHECKPOINT_DISABLE": "1",
    "AWS_EC2_METADATA_DISABLED": "true",
}


class Guide:
    """The programs that one test runs, in `directory`. Changes to `env` apply to later commands.

    The programs run as printed, except for their ports, database URLs and the arguments of `replace`.
    """

    def __init__(
        self,
        programs: Mapping[str, Program],
        javascript: Mapping[str, str],
        own_packages: bool,
        directory: Path,
        cluster: LocalCluster,
        binaries: Binaries,
        postgres: Callable[[], Postgres],
        cleanup: ExitStack,
    ) -> None:
        self.programs = programs
        self.directory = directory
        self.cluster = cluster
        self.unchecked = set(programs)
        self._javascript = javascript
        self._needs_type_check = own_packages
        self._binaries = binaries
        self._postgres = postgres
        self._cleanup = cleanup
        self._ports = defaultdict(reserve_port, {7101: int(cluster.url.rpartition(":")[2])})
        self._replacements: dict[str, str] = {}
        self._services: list[str] = []
        self._processes = 0
        path = [binaries.ringfence.parent, Path(sys.executable).parent, os.environ["PATH"]]
        self.env = {
            **OFFLINE,
            "PATH": os.pathsep.join(map(str, path)),
            "PORT": str(self._ports[8080]),
            "RINGFENCE_DIR": str(cluster.directory),
        }
        (directory / "home").mkdir()

    def url(self, port: int = 8080) -> str:
        """Return the URL that stands for a port in the guide."""
        return f"http://127.0.0.1:{self._ports[port]}"

    @cached_property
    def database_url(self) -> str:
        """The URL of this test's database, which is empty at first."""
        dsn = dict(part.split("=") for part in self.database().split())
        self.env |= {"PGHOST": dsn["host"], "PGUSER": dsn["user"], "PGDATABASE": dsn["dbname"]}
        return f"postgresql://{dsn['user']}@/{dsn['dbname']}?host={dsn['host']}&port=5432"

    def database(self) -> str:
        """Create another database, such as for the `releases` example, and return its DSN."""
        return self._postgres().create_database()

    def sql(self, script: str) -> str:
        """Run SQL in this test's database and return the rows, one per line."""
        return self._postgres().sql(self.database_url, script)

    def replace(self, old: str, new: str) -> None:
        """Replace text in the programs, such as the address of a third party."""
        assert any(old in program.code for program in self.programs.values()), f"no program has {old!r}"
        self._replacements[old] = new

    def example(self, name: str, *args: str, port: int = 8080, db: str | None = None) -> Service:
        """Start a guarded service from `examples/` for the guide's port. `db` defaults to a SQLite file."""
        service = Service(name, self.directory, self._binaries, [self.cluster.url], db)
        self._cleanup.callback(service.kill)
        self._ports[port] = int(service.url.rpartition(":")[2])
        return service.start(*args)

    def alerts(self) -> None:
        """Start the tutorial's service for port 8088."""
        service = self._spawn("exec ringfence demo-target --listen 127.0.0.1:8088 --db alerts", {})
        self._wait_listening(service, 8088)

    def upstream(self, port: int = 3000) -> MockUpstream:
        """Start a mock API for the guide's port."""
        mock = self._cleanup.enter_context(closing(MockUpstream()))
        self._ports[port] = mock.port
        return mock

    def gateway(self, config: str) -> None:
        """Start a gateway for port 7300. Start its upstreams first."""
        listen = "" if re.search(r"(?m)^\s*listen\s*=", config) else 'listen = "127.0.0.1:7300"\n'
        (self.directory / "gateway.toml").write_text(self._localize(listen + config))
        env = {"RINGFENCE_TOKEN": self.cluster.role("gateway").token}
        self._wait_listening(self._spawn("ringfence gateway --config gateway.toml", env), 7300)

    def shell(self, script: str, status: int = 0) -> str:
        """Run a shell script beside the programs and return its output."""
        self._write_files()
        # npm and pip need the developer's registry settings.
        return self._finish(self._spawn(script, {"HOME": str(Path.home())}), status)

    def spawn(self, script: str) -> Process:
        """Start a shell script in the background."""
        return self._spawn(script, {})

    def start(self, name: str, *args: str, command: str | None = None) -> Process:
        """Start a program in the background, by default with `python` or `node`. Pass it to `finish`."""
        program = self.programs[name]
        if self._needs_type_check:
            errors = type_errors(list(self.programs.values()), self.directory)
            assert not errors, errors
            self._needs_type_check = False
        self._write_files()
        default = ["python", name] if program.is_python else ["node", executable_name(name)]
        return self._spawn(command or f"exec {shlex.join([*default, *args])}", {})

    def finish(self, name: str, process: Process, output: int | str = 0, status: int = 0) -> str:
        """Wait for a program, and compare its output with a text or with the guide's nth `text` block."""
        if isinstance(output, int):
            shown = self.programs[name].outputs
            assert output < len(shown), f"show the output of {name} in a `text` block, or pass `output`"
            output = shown[output]
        printed = self._finish(process, status)
        assert shows(output, printed), f"{name} printed:\n{printed}\nexpected:\n{output}\n{process.stderr}"
        self._mark_checked(name, *self._services)
        return printed

    def run(
        self, name: str, *args: str, command: str | None = None, output: int | str = 0, status: int = 0
    ) -> str:
        """`start` a program and `finish` it."""
        return self.finish(name, self.start(name, *args, command=command), output, status)

    def pytest(self, name: str, *args: str) -> None:
        """Run a test file with the SDK's plugin. All of its tests must pass."""
        (self.directory / "pytest.ini").touch()
        options = ["--disable-plugin-autoload", "-p", "ringfence", "--basetemp=temp", "--tb=short", *args]
        printed = self._finish(self.start(name, command=shlex.join(["exec", "pytest", *options, name])), 0)
        assert re.search(r"= \d+ passed(, \d+ warnings?)? in ", printed), printed
        self._mark_checked(name, *{"conftest.py"} & self.programs.keys())

    def serve(self, name: str, command: str | None = None, port: int = 8080) -> Process:
        """Start a service and wait until it listens. Check it with `write`, or `run` one of its clients."""
        process = self.start(name, command=command)
        self._wait_listening(process, port)
        self._services.append(name)
        return process

    def get(self, path: str, port: int = 8080) -> httpx.Response:
        return HTTP.get(self.url(port) + path)

    def write(
        self,
        method: str,
        path: str,
        scope: str,
        headers: Mapping[str, str] | None = None,
        port: int = 8080,
        **body: Any,
    ) -> httpx.Response:
        """Make a guarded write and return its response. `body` is `json`, `data` or `content`, as in httpx.

        The write must succeed, its retry must be replayed, and the previous holder must then be rejected.
        """

        def send(lease: Any, key: uuid.UUID) -> httpx.Response:
            guarded = {"Ringfence-Grant": lease["grant"], "Idempotency-Key": f'"{key}"', **(headers or {})}
            return HTTP.request(method, self.url(port) + path, headers=guarded, **body)

        run, key = self.cluster.run(), uuid.uuid4()
        previous = run.acquire(scope)
        run.call("DELETE", f"/v1/leases/{previous['id']}")
        lease = run.acquire(scope)
        first, retry, stale = send(lease, key), send(lease, key), send(previous, uuid.uuid4())
        run.call("DELETE", f"/v1/leases/{lease['id']}")
        assert first.is_success, f"{first} {first.text}"
        assert first.headers.get("Idempotency-Replayed") != "true", "the first attempt was replayed"
        assert retry.headers.get("Idempotency-Replayed") == "true", f"{retry} {retry.text}"
        assert (retry.status_code, retry.content) == (first.status_code, first.content)
        assert stale.status_code == 409 and stale.json()["error"] == "stale_fence", f"{stale} {stale.text}"
        self._mark_checked(*self._services)
        return first

    def _mark_checked(self, *names: str) -> None:
        for name in names:
            if name in self.unchecked:
                self.unchecked.remove(name)
                program = self.programs[name]
                self._mark_checked(*(n for n, other in self.programs.items() if program.imports(other)))

    def _localize(self, text: str) -> str:
        text = PORT.sub(lambda port: str(self._ports[int(port[0])]), text)
        text = DATABASE_URL.sub(lambda url: self.database_url.replace("postgresql", url[1], 1), text)
        for old, new in self._replacements.items():
            text = text.replace(old, new)
        for url in re.findall(r"""["'`](https?://[\w.:-]+)""", text):
            host, _, port = urlsplit(url).netloc.partition(":")
            # A URL without a port is completed by the program, as in `http://127.0.0.1:${port}`.
            ours = int(port) in self._ports.values() if port else url.endswith(":")
            assert host.endswith(".test") or (host in ("127.0.0.1", "localhost") and ours), (
                f"{url} is not a server of this test; use a port that the test maps, or `replace` the URL"
            )
        return text

    def _write_files(self) -> None:
        for name, program in self.programs.items():
            if re.search("(?i)DATABASE_URL|postgres", program.code):
                self.env.setdefault("DATABASE_URL", self.database_url)
            (self.directory / name).write_text(self._localize(program.code))
            if code := self._javascript.get(executable_name(name)):
                (self.directory / executable_name(name)).write_text(self._localize(code))

    def _spawn(self, script: str, env: Mapping[str, str]) -> Process:
        self._processes += 1
        process = Process(
            ["bash", "-euo", "pipefail", "-c", self._localize(script)],
            self.directory / f"process-{self._processes}",
            {"HOME": str(self.directory / "home"), **self.env, **env},
            cwd=self.directory,
        )
        self._cleanup.callback(process.kill)
        # pytest shows this for a failed test.
        self._cleanup.callback(lambda: print(f"$ {script}\n{process.stdout}{process.stderr}"))
        return process

    def _finish(self, process: Process, status: int) -> str:
        assert process.wait(300) == status, process.stdout + process.stderr
        return process.stdout

    def _wait_listening(self, process: Process, port: int) -> None:
        def listens() -> bool:
            assert process.running, process.stdout + process.stderr
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self._ports[port])) == 0

        wait_until(f"the service listens on the guide's port {port}", listens, 120)
