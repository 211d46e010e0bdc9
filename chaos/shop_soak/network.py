"""A proxy that loses HTTP requests and responses."""

import select
import socket
import threading
from contextlib import suppress
from random import Random
from urllib.parse import urlsplit

from .journal import Journal

LOSS = 0.09


class LossyProxy:
    """Closes a connection before a request is delivered, or in place of its response, until `calm` is set."""

    def __init__(self, destination: str, journal: Journal, random: Random, calm: threading.Event) -> None:
        self._destination, self._journal, self._random, self._calm = destination, journal, random, calm
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        address = "127.0.0.1", urlsplit(self._destination).port or 80
        with client, suppress(OSError), socket.create_connection(address) as server:
            for each in (client, server):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if lost := self._relay(client, server):
                self._journal.add("lost", what=lost, destination=self._destination)

    def _relay(self, client: socket.socket, server: socket.socket) -> str | None:
        """Return what was lost, or `None` if either side has closed the connection."""
        last_sender, loss = server, None
        while True:
            sender = select.select([client, server], [], [])[0][0]
            if not (data := sender.recv(65536)):
                return None

            # The clients do not pipeline, so a new request starts whenever the direction turns.
            if sender is client and last_sender is server:
                is_lost = not self._calm.is_set() and self._random.random() < LOSS
                loss = self._random.choice(("request", "response")) if is_lost else None
            if loss == ("request" if sender is client else "response"):
                return loss
            (server if sender is client else client).sendall(data)
            last_sender = sender
