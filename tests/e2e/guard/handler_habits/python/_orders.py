"""The handlers, in terms that each Python stack implements. See ../README.md and ../table.py."""

import json
import os
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from typing import Any

import psycopg
import uvicorn

DATABASE_URL = os.environ["DATABASE_URL"]
JWKS = json.loads(os.environ["JWKS"])
IS_GUARDED = "UNGUARDED" not in os.environ
RESOURCE = "order/{id}"

seen: dict[int, str] = {}


def naming_headers(slug: str) -> dict[str, str]:
    return {"Ringfence-Resource": f"order/{slug[3:]}"} if slug.startswith("no-") else {}


def copy(sql: Callable[[str], Any], id: int, request: Any) -> dict[str, str]:
    """Return the headers of the response."""
    sql(f"INSERT INTO orders VALUES (-{id}, '{request.headers.get('X-Account', 'none')}')")
    return {"Cache-Control": "no-store"}


class Abandoned(Exception):
    """Rolls back a transaction."""


@dataclass
class Stack:
    sql: Callable[[str], Any]
    """Runs a statement, which commits unless it is in a transaction. Returns its first value, if any."""
    transaction: Callable[[], AbstractContextManager[Any]]
    duplicate_key: type[Exception]
    durable: Callable[[], AbstractContextManager[Any]] | None = None
    """A transaction that ends in an explicit commit. Default: `transaction`."""


@dataclass
class Handlers:
    """Each public method is a habit. It returns the status, or `None` for 200."""

    db: Stack
    id: int
    if_match: str | None
    call_edit_route: Callable[[], object]

    def run(self, habit: str) -> int:
        return getattr(self, habit)() or 200

    def edit(self) -> None:
        self.db.sql(f"UPDATE orders SET text = 'new' WHERE id = {self.id}")

    def empty(self) -> None:
        pass

    def read_only(self) -> None:
        self.db.sql(f"SELECT text FROM orders WHERE id = {self.id}")

    def next_number(self) -> None:
        self.db.sql("SELECT pg_advisory_lock(7)")
        with self.db.transaction():
            self._take_number()
        self._unlock()

    def next_number_autocommit(self) -> None:
        self.db.sql("SELECT pg_advisory_lock(7)")
        self._take_number()
        self._unlock()

    def ignored_failure(self) -> None:
        self.edit()
        with suppress(self.db.duplicate_key):
            self._tag("taken")

    def caught_duplicate(self) -> None:
        try:
            self._tag("taken")
        except self.db.duplicate_key:
            self._tag("other")

    def nested(self) -> None:
        with self.db.transaction():
            self.edit()
            with suppress(self.db.duplicate_key), self.db.transaction():
                self._tag("inner")
                self._tag("taken")
            self._tag("outer")

    def rolled_back(self) -> None:
        self._abandon_edit()
        self._tag("after")

    def error_after_commit(self) -> int:
        with self.db.transaction():
            self.edit()
        return 422

    def slow_provider(self) -> None:
        with (self.db.durable or self.db.transaction)():
            self.db.sql("SET idle_in_transaction_session_timeout = '1s'")
            self.edit()
        time.sleep(1.2)
        self.db.sql("RESET idle_in_transaction_session_timeout")

    def pool_helper(self) -> None:
        self.read_only()
        _on_own_connection(f"INSERT INTO fees VALUES ({self.id}) RETURNING 1")

    def pool_function(self) -> None:
        self.read_only()
        _on_own_connection(f"SELECT take_fee({self.id})")

    def delayed_read(self) -> int:
        def read() -> None:
            seen[self.id] = _on_own_connection(f"SELECT text FROM orders WHERE id = {self.id}")

        self._abandon_edit()
        threading.Timer(0.05, read).start()
        return 422

    def own_if_match(self) -> int | None:
        if self.if_match not in (None, 'W/"old"'):
            return 412
        self.edit()
        return None

    def inner_route(self) -> None:
        self._tag("outer")
        self.call_edit_route()

    def _tag(self, name: str) -> None:
        self.db.sql(f"INSERT INTO tags VALUES ({self.id}, '{name}')")

    def _take_number(self) -> None:
        number = self.db.sql("SELECT coalesce(max(number), 0) + 1 FROM orders")
        self.db.sql(f"UPDATE orders SET number = {number} WHERE id = {self.id}")

    def _unlock(self) -> None:
        assert self.db.sql("SELECT pg_advisory_unlock(7)")
        self.db.sql(f"SELECT pause({self.id})")

    def _abandon_edit(self) -> None:
        with suppress(Abandoned), self.db.transaction():
            self.edit()
            raise Abandoned


def _on_own_connection(query: str) -> Any:
    with psycopg.connect(DATABASE_URL, autocommit=True) as connection:
        return first_value(connection.execute(query))


def first_value(cursor: Any) -> Any:
    return cursor.fetchone()[0] if cursor.description else None


def agent(request: Any) -> str | None:
    return "bot" if request.headers.get("Authorization") == "bot" else None


def if_guarded(decorator: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return decorator if IS_GUARDED else lambda view: view


def serve(app: Any) -> None:
    port = int(os.environ["PORT"])
    uvicorn.run(app, host="127.0.0.1", port=port, log_level="warning", timeout_keep_alive=600)
