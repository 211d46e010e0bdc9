"""A TCP proxy that delays, throttles, cuts and records connections."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field

CHUNK_BYTES = 16 * 1024
# Unused link time that may be spent later, to compensate for sleeps that overshoot.
BURST_S = 0.02


@dataclass
class Recording:
    """The bytes of one connection."""

    to_server: bytearray = field(default_factory=bytearray)
    to_client: bytearray = field(default_factory=bytearray)


class Link:
    """One direction of the proxy. All connections share its bandwidth."""

    def __init__(self) -> None:
        self.mbit_per_s: float | None = None
        self.delay_s = 0.0
        self.total_bytes = 0
        self._free_at = 0.0
        self._lock = threading.Lock()

    def transmit(self, size: int) -> None:
        with self._lock:
            self.total_bytes += size
            rate, now = self.mbit_per_s, time.monotonic()
            if rate is None:
                return
            self._free_at = max(self._free_at, now - BURST_S) + size * 8 / (rate * 1e6)
            delay_s = self._free_at - now
        time.sleep(max(delay_s, 0))


class Proxy:
    """Forwards `address` to a loopback port. While `record` is set, new connections go to `recordings`."""

    def __init__(self, server_port: int) -> None:
        self.record = False
        self.recordings: list[Recording] = []
        self.to_server, self.to_client = Link(), Link()
        self._server_port = server_port
        self._is_cut = False
        self._clients: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        _limit_buffer(self._listener)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def throttle(self, mbit_per_s: float | None) -> None:
        """Limit the bandwidth of each direction. `None` removes the limit."""
        self.to_server.mbit_per_s = self.to_client.mbit_per_s = mbit_per_s

    def set_round_trip(self, seconds: float) -> None:
        """Delay each direction by half of `seconds`."""
        self.to_server.delay_s = self.to_client.delay_s = seconds / 2

    def cut(self) -> None:
        """Close open connections, and new ones until `heal`."""
        self._is_cut = True
        _shut_down(*self._clients.copy())

    def heal(self) -> None:
        self._is_cut = False

    def close(self) -> None:
        _shut_down(self._listener)
        self.cut()

    def _accept(self) -> None:
        with self._listener, suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        # Registered before the check, so that a concurrent `cut` cannot miss the connection.
        self._clients.add(client)
        with client, socket.socket() as server, suppress(OSError):
            if not self._is_cut:
                _limit_buffer(server)
                server.connect(("127.0.0.1", self._server_port))
                self._relay(client, server)
        self._clients.discard(client)

    def _relay(self, client: socket.socket, server: socket.socket) -> None:
        sent = received = None
        if self.record:
            sent, received = bytearray(), bytearray()
            self.recordings.append(Recording(sent, received))
        back = threading.Thread(target=_copy, args=(server, client, self.to_client, received), daemon=True)
        back.start()
        _copy(client, server, self.to_server, sent)
        back.join()


def _copy(source: socket.socket, sink: socket.socket, link: Link, recorded: bytearray | None) -> None:
    def send_at(due: float, chunk: bytes) -> None:
        time.sleep(max(due - time.monotonic(), 0))
        sink.sendall(chunk)

    # One worker keeps delayed chunks in order.
    with suppress(OSError), ThreadPoolExecutor(1) as in_transit:
        last = None
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while chunk := source.recv(CHUNK_BYTES):
            link.transmit(len(chunk))
            if recorded is not None:
                recorded.extend(chunk)
            if link.delay_s or (last and not last.done()):
                last = in_transit.submit(send_at, time.monotonic() + link.delay_s, chunk)
            else:
                sink.sendall(chunk)
    _shut_down(source, sink)


def _limit_buffer(connection: socket.socket) -> None:
    """Keep the kernel from acknowledging megabytes that a slow link would not have carried yet."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * CHUNK_BYTES)


def _shut_down(*connections: socket.socket) -> None:
    for connection in connections:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
