"""Serves a built site on loopback, as any host of static files would."""

from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(SimpleHTTPRequestHandler):
    extensions_map = dict.fromkeys([".md", ".txt"], "text/plain; charset=utf-8")

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Log only errors."""


def listen(site: Path, port: int) -> ThreadingHTTPServer:
    return ThreadingHTTPServer(("127.0.0.1", port), partial(Handler, directory=site))
