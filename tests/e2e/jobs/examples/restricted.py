"""Runs a script that exits with status 99 before it contacts an address other than those in ALLOWED_URLS."""

import os
import runpy
import sys
from typing import Any
from urllib.parse import urlsplit


def main() -> None:
    allowed = {(url.hostname, url.port) for url in map(urlsplit, os.environ["ALLOWED_URLS"].split(","))}

    def check(event: str, args: tuple[Any, ...]) -> None:
        if event not in ("socket.getaddrinfo", "socket.connect", "socket.sendto"):
            return
        host, port = args[:2] if event == "socket.getaddrinfo" else args[1][:2]
        if (host.decode() if isinstance(host, bytes) else host, port) not in allowed:
            print(f"unexpected connection to {host}:{port}", file=sys.stderr, flush=True)
            # A trace exporter would swallow an exception.
            os._exit(99)

    sys.addaudithook(check)
    del sys.argv[0]
    sys.path[0] = os.path.dirname(sys.argv[0])
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
