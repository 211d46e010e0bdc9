"""Runs each attempt in a process of its own, which is forked from one that has already imported the SDK."""

import json
import os
import signal
import socket
import socketserver
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

TIMEOUT_S = 120


@dataclass(frozen=True)
class Task:
    """One attempt to lower a product's price."""

    writer: str
    job: str
    attempt: int
    product: int
    url: str
    gateway_url: str | None
    log: str
    resumes: bool
    read_urls: Sequence[str] = ()
    """For a service with read positions: the first read, and the one after a conflict."""
    sends_etag: bool = False
    rounds: int = 1


class Worker:
    """A running attempt."""

    def __init__(self, port: int, task: Task) -> None:
        self._log = Path(task.log)
        with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as connection:
            connection.sendall(json.dumps(asdict(task)).encode() + b"\n")
            self._replies = connection.makefile()
        self._pid = int(self._replies.readline())
        self._has_succeeded = False

    @property
    def output(self) -> str:
        return self._log.read_text()

    def wait(self) -> bool:
        """Wait for the process to end, and return whether it has succeeded."""
        if not self._replies.closed:
            self._has_succeeded = self._replies.read() == "ok"
            self._replies.close()
        return self._has_succeeded

    def kill(self) -> None:
        if not self._replies.closed:
            with suppress(ProcessLookupError):
                os.killpg(self._pid, signal.SIGKILL)


def serve(writers: Mapping[str, Callable[[Task], None]]) -> None:
    """Print a port, and fork a worker for each connection to it."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            task = Task(**json.loads(self.rfile.readline()))
            with Path(task.log).open("w") as log:
                os.dup2(log.fileno(), sys.stdout.fileno())
                os.dup2(log.fileno(), sys.stderr.fileno())
            os.setsid()
            self.wfile.write(b"%d\n" % os.getpid())

            try:
                writers[task.writer](task)
            except Exception as error:
                # Source lines would let a test find a remedy that the error does not give.
                print(*traceback.format_exception_only(error))
            else:
                self.wfile.write(b"ok")

    class Server(socketserver.ForkingTCPServer):
        request_queue_size = 64

    with Server(("127.0.0.1", 0), Handler) as server:
        print(server.server_address[1])
        server.serve_forever()
