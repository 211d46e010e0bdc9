"""A TCP proxy on loopback that counts the round trips to a test's PostgreSQL server."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from psycopg.conninfo import conninfo_to_dict, make_conninfo


class Counter:
    """A round trip begins whenever a client sends something after the server has."""

    def __init__(self, dsn: str) -> None:
        self.dsn = dsn
        self.round_trips = 0

    def serve(self, listener: socket.socket, path: str) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._relay, args=(listener.accept()[0], path), daemon=True).start()

    def _relay(self, client: socket.socket, path: str) -> None:
        with client, socket.socket(socket.AF_UNIX) as server, suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            server.connect(path)
            last = server
            while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 20):
                self.round_trips += source is client and last is server
                last = source
                (server if source is client else client).sendall(data)


@contextmanager
def counting(dsn: str) -> Iterator[Counter]:
    """The counter's `dsn` leads to the same database through the proxy."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        counter = Counter(make_conninfo(dsn, host="127.0.0.1", port=listener.getsockname()[1]))
        path = f"{conninfo_to_dict(dsn)['host']}/.s.PGSQL.5432"
        threading.Thread(target=counter.serve, args=(listener, path), daemon=True).start()
        try:
            yield counter
        finally:
            listener.shutdown(socket.SHUT_RDWR)
