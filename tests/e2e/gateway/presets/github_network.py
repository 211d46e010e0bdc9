"""A certificate and a proxy, with which a client reaches the mock by name without ringfence."""

import select
import socket
import ssl
import subprocess
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from ..real.support import program


def issue_certificate(directory: Path, host: str) -> tuple[Path, ssl.SSLContext]:
    """Return a new CA's certificate file, and a server context for `host` and 127.0.0.1."""

    def issue(name: str, *options: str) -> None:
        command = [program("openssl", "openssl"), "req", "-x509", "-nodes", "-subj", f"/CN={name}"]
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-keyout", f"{name}.key"]
        command += [*key, "-out", f"{name}.pem", *options]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)

    issue("ca", "-addext", "keyUsage=critical,keyCertSign")
    names = f"subjectAltName=DNS:{host},IP:127.0.0.1"
    issue(
        "site", "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", names, "-addext", "basicConstraints=CA:false"
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "site.pem", directory / "site.key")
    return directory / "ca.pem", context


class Tunnel(ThreadingHTTPServer):
    """A CONNECT proxy that sends one host to a loopback port, and refuses every other host."""

    def __init__(self, host: str, port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.authority, self.target = f"{host}:443", ("127.0.0.1", port)
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: Tunnel

    def do_CONNECT(self) -> None:
        if self.path != self.server.authority:
            self.send_error(403)
            return
        with socket.create_connection(self.server.target) as target, suppress(OSError):
            self.send_response_only(200)
            self.end_headers()
            peers = {self.connection: target, target: self.connection}
            while True:
                for source in select.select(list(peers), [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    peers[source].sendall(data)
