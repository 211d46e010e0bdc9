"""A relay on loopback whose connections share an upload rate of 1 MiB/s."""

import select
import socket
import threading
import time
from contextlib import suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

BYTES_PER_S = 1 << 20


class SlowLink(ThreadingTCPServer):
    """Listens at `port`, and counts the bytes that it has `uploaded` to `target_port`."""

    daemon_threads = True

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.port, self.target_port, self.uploaded = self.server_address[1], target_port, 0
        self._free_at = 0.0
        self._lock = threading.Lock()
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def delay(self, size: int) -> None:
        with self._lock:
            now = time.monotonic()
            self.uploaded += size
            self._free_at = max(self._free_at, now) + size / BYTES_PER_S
            delay_s = self._free_at - now
        time.sleep(delay_s)

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseRequestHandler):
    server: SlowLink

    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", self.server.target_port)) as target, suppress(OSError):
            peers = {self.request: target, target: self.request}
            while True:
                for source in select.select(list(peers), [], [])[0]:
                    if not (data := source.recv(1 << 17)):
                        return
                    if source is self.request:
                        self.server.delay(len(data))
                    peers[source].sendall(data)
