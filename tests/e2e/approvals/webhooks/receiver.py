"""A webhook receiver on loopback."""

import base64
import json
import secrets
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from standardwebhooks import Webhook

from harness import reserve_port, wait_until


@dataclass(frozen=True)
class Delivery:
    """One request, and the status that the receiver returned. Header names are in lower case."""

    path: str
    headers: dict[str, str]
    body: bytes
    status: int | None
    arrived_s: float

    @property
    def id(self) -> str:
        return self.headers["webhook-id"]

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Receiver:
    """Records requests. `respond` maps a body to a status, or to None to hang until `release` is set."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.port = reserve_port()
        self.path = f"/hooks/{secrets.token_hex(8)}"
        self.url = f"http://127.0.0.1:{self.port}{self.path}"
        self.secret = "whsec_" + base64.b64encode(secrets.token_bytes(32)).decode()
        self.secret_file = directory / f"{name}.secret"
        self.secret_file.touch(0o600)
        self.secret_file.write_text(self.secret + "\n")
        self.respond: Callable[[bytes], int | None] = lambda _: 204
        self.response_headers = {"Location": "/redirected"}
        self.release = threading.Event()
        self.deliveries: list[Delivery] = []
        self._server: ThreadingHTTPServer | None = None

    def config(self, **settings: Any) -> dict[str, Any]:
        """Return the `[[webhooks]]` entry. A setting of None is left out."""
        entry = {"name": self.name, "url": self.url, "secret_file": str(self.secret_file), **settings}
        return {key: value for key, value in entry.items() if value is not None}

    def start(self, tls: ssl.SSLContext | None = None) -> "Receiver":
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                arrived_s = time.monotonic()
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                status = receiver.respond(body)
                headers = {name.lower(): value for name, value in self.headers.items()}
                receiver.deliveries.append(Delivery(self.path, headers, body, status, arrived_s))
                if status is None:
                    receiver.release.wait()
                    return
                self.send_response(status)
                for name, value in receiver.response_headers.items():
                    self.send_header(name, value)
                self.end_headers()

            do_GET = do_POST

            def log_message(self, *_: Any) -> None:
                pass

        class Server(ThreadingHTTPServer):
            request_queue_size = 128

        self._server = Server(("127.0.0.1", self.port), Handler)
        if tls:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def close(self) -> None:
        self.release.set()
        if self._server:
            self._server.shutdown()
            self._server.server_close()
            self._server = None

    def about(self, text: str) -> list[Delivery]:
        """Return the requests whose body contains a text, such as an ID."""
        return [delivery for delivery in self.deliveries if text.encode() in delivery.body]

    def wait_accepted(self, text: str) -> Delivery:
        def accepted() -> Delivery | None:
            return next((each for each in self.about(text) if each.status in range(200, 300)), None)

        return wait_until(f"{self.name} accepts a message about {text}", accepted, 30)

    def verify(self, delivery: Delivery) -> Any:
        """Check the signature with the Standard Webhooks library, and return the payload."""
        return Webhook(self.secret).verify(delivery.body, delivery.headers)
