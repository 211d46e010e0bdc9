"""Compiles and runs `examples/java`."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from psycopg.conninfo import conninfo_to_dict

from harness import REPOSITORY, Process, reserve_port, wait_until

from .proxies import pgbouncer
from .support import Releases

SOURCES = REPOSITORY / "examples/java"
LIBRARIES = REPOSITORY / "target/tools/java/usr/share/java"
# These reduce the CPU time of a short-lived JVM.
JVM_FLAGS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]


def javac(directory: Path, *sources: Path, classpath: str = f"{LIBRARIES}/*") -> str:
    """Compile into `directory`, and return a class path in which the new classes come first."""
    assert LIBRARIES.exists(), "the Java libraries are missing; run `scripts/setup java`"
    flags = [*(f"-J{flag}" for flag in JVM_FLAGS), "-Xlint:all,-path,-classfile", "-Werror", "-proc:none"]
    subprocess.run(["javac", *flags, "-cp", classpath, "-d", directory, *sources], check=True)
    return f"{directory}:{classpath}"


@contextmanager
def serve(classpath: str, directory: Path, dsn: str, nodes: str, token: str) -> Iterator[Releases]:
    # The JDBC driver cannot use the test server's Unix socket.
    with pgbouncer(dsn) as pooled:
        url = "jdbc:postgresql://{host}:{port}/{dbname}?user={user}&prepareThreshold=0"
        port = reserve_port()
        (directory / "token").write_text(token)
        env = {
            "PORT": str(port),
            "DATABASE_URL": url.format_map(conninfo_to_dict(pooled)),
            "RINGFENCE_URL": nodes,
            "RINGFENCE_TOKEN_FILE": str(directory / "token"),
        }
        process = Process(["java", *JVM_FLAGS, "-cp", classpath, "Releases"], directory / f"java-{port}", env)
        try:
            wait_until(
                "the service listens", lambda: not process.running or "listening" in process.stdout, 60
            )
            assert process.running, process.stderr
            yield Releases(f"http://127.0.0.1:{port}")
        finally:
            process.kill()
            print(process.stderr)
