"""A TLS listener in front of a loopback port, which gives tinyproxy an `https://` URL."""

import select
import socket
import socketserver
import ssl
import threading
from contextlib import suppress


class TlsFront(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, tls: ssl.SSLContext, port: int) -> None:
        class Handler(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                with (
                    suppress(OSError),
                    tls.wrap_socket(self.request, server_side=True) as client,
                    socket.create_connection(("127.0.0.1", port)) as server,
                ):
                    _relay(client, server)

        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"https://127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


def _relay(client: socket.socket, server: socket.socket) -> None:
    while True:
        for source in select.select([client, server], [], [])[0]:
            # The buffer holds a whole TLS record, so no decrypted bytes are hidden from `select`.
            if not (data := source.recv(65536)):
                return
            (server if source is client else client).sendall(data)
