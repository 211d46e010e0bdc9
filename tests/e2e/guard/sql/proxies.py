"""nginx and PgBouncer on loopback, with all their files in a temporary directory."""

import os
import shutil
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import REPOSITORY, Process, reserve_port, wait_until


@contextmanager
def _serve(program: str, config: str, port: int, *flags: str) -> Iterator[None]:
    path = shutil.which(program, path=f"{REPOSITORY}/target/tools/bin:{os.environ['PATH']}:/usr/sbin")
    assert path, f"{program} is missing; run `scripts/setup {program}`"
    with tempfile.TemporaryDirectory(prefix=f"ringfence-{program}-") as name:
        directory = Path(name)
        (directory / "config").write_text(config)
        process = Process([path, *flags, directory / "config"], directory / program, cwd=directory)

        def listens() -> bool:
            assert process.running, f"{program} exited: {process.stderr}"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_until(f"{program} listens", listens)
            yield
        finally:
            process.kill()


@contextmanager
def nginx(directives: str, tls: bool = False, shared: str = "") -> Iterator[str]:
    """Run one `server` block and yield its URL. `shared` has the directives for the `http` block."""
    port = reserve_port()
    modules = ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")
    config = f"""
        daemon off; master_process off; pid nginx.pid; error_log stderr;
        {"user root;" if os.geteuid() == 0 else ""}
        events {{}}
        http {{
            access_log off; {shared}
            {" ".join(f"{module}_temp_path {module};" for module in modules)}
            server {{ listen 127.0.0.1:{port} {"ssl" if tls else ""}; {directives} }}
        }}"""
    with _serve("nginx", config, port, "-p", ".", "-c"):
        yield f"{'https' if tls else 'http'}://127.0.0.1:{port}"


@contextmanager
def pgbouncer(dsn: str) -> Iterator[str]:
    """Run a transaction-mode pool in front of a database and yield its DSN."""
    port = reserve_port()
    config = [
        "[databases]",
        f"pooled = {dsn}",
        "[pgbouncer]",
        "listen_addr = 127.0.0.1",
        f"listen_port = {port}",
        "unix_socket_dir =",
        "auth_type = any",
        "pool_mode = transaction",
        # The JDBC driver sends it.
        "ignore_startup_parameters = extra_float_digits",
        # Moves a client to another server connection even under light load.
        "server_round_robin = 1",
    ]
    if os.geteuid() == 0:  # PgBouncer refuses to run as root.
        config.append("user = nobody")
    with _serve("pgbouncer", "\n".join(config), port):
        yield f"host=127.0.0.1 port={port} user=postgres dbname=pooled"
