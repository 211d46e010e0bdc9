"""A service with a database of its own, and the requests that try a habit on it."""

import itertools
import json
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import psycopg

from guard.conformance.services import ROUTER, Service
from guard.python_sdk.support import temporary_database
from guard.sql.support import migrations
from harness import REPOSITORY, Binaries, Cluster, Postgres, wait_until
from harness.api import HTTP

from .table import Caller, Habit, Result, Rows

_HERE = Path(__file__).parent
_SOURCES = {
    "python": _HERE.glob("python/*.py"),
    "typescript": REPOSITORY.glob("sdk/typescript/test/habits/*.js"),
}
FILES = {
    f"{language}/{file.stem}": file
    for language, files in _SOURCES.items()
    for file in sorted(files)
    if not file.name.startswith("_")
}
SERVICES = (*FILES, "rust/axum", ROUTER)

_PROTECT = """SELECT ringfence.protect('tags', 'order/{order_id}'),
    ringfence.protect('fees', 'order/{order_id}'), ringfence.protect('orders', 'order/{id}')"""
_ROWS = """SELECT text, ARRAY(SELECT name FROM tags WHERE order_id = id ORDER BY name),
        (SELECT count(*) FROM fees WHERE order_id = id),
        ARRAY(SELECT number FROM orders WHERE number IS NOT NULL ORDER BY number)
    FROM orders WHERE id = %s"""
_WAITING = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = %s"
_ids = itertools.count(1)


class _Service(Service):
    def _command(self) -> list[object]:
        if not (file := FILES.get(self.name)):
            return [Binaries.from_environment().example("habits"), self.name.removeprefix("rust/")]
        return [sys.executable if file.suffix == ".py" else "node", file]


class Application:
    def __init__(self, service: Service, dsn: str, db: psycopg.Connection, cluster: Cluster) -> None:
        self.service, self.dsn, self._db, self._cluster = service, dsn, db, cluster
        self._grants: dict[int, str] = {}

    def result_of(self, habit: Habit, caller: Caller) -> Result:
        self._db.execute("UPDATE orders SET number = NULL WHERE number IS NOT NULL")
        id = self.add_order()
        headers = self._agents_headers(id) if caller == "agent" else _persons_headers(habit)

        response = (self._send_with_rival if habit.has_rival else self._send)(habit, id, headers)
        result = Result(self._rows(id), response.status_code, _body_of(response))

        if habit.seen:
            url = f"{self.service.url}/orders/{id}/seen"
            wait_until("the task has read the order", lambda: HTTP.get(url).is_success)
            assert HTTP.get(url).json() == {"text": habit.seen}
        if caller == "agent":
            retry = self._send(habit, id, headers)
            assert Result(self._rows(id), retry.status_code, _body_of(retry)) == result, "the retry differs"
        return result

    def look_up_refused_write(self) -> tuple[httpx.Response, httpx.Response]:
        """Return the responses to an agent's write to an undeclared route, and to its lookup."""
        id = self.add_order()
        url, headers = f"{self.service.url}/orders/{id}/seen", self._agents_headers(id)
        lookup = json.dumps({"method": "POST", "keys": [headers["Idempotency-Key"]]})

        def look_up() -> httpx.Response | None:
            response = HTTP.get(url, headers=headers | {"Ringfence-Lookup": lookup})
            return None if response.status_code == 503 else response

        return HTTP.post(url, headers=headers), wait_until("the service is not busy", look_up)

    def read(self, path: str) -> httpx.Response:
        headers = {"Authorization": "bot", "Want-Ringfence-Read-Position": "true"}
        return HTTP.get(self.service.url + path, headers=headers).raise_for_status()

    def save(self, id: int, preconditions: dict[str, str]) -> httpx.Response:
        """Send an agent's edit to the route with positions. Each one changes the order."""
        self._grants[id] = self._grants.get(id) or self._cluster.run().acquire(f"order/{id}")["grant"]
        headers = {"Authorization": "bot", "Ringfence-Grant": self._grants[id]}
        return self._patch(f"/checked/{id}", headers | preconditions | {"Idempotency-Key": str(uuid.uuid4())})

    def copy(self, path: str, id: int, headers: dict[str, str] | None = None) -> httpx.Response:
        """Send an agent's request for a copy of the order. Each one for that order has the same key."""
        return self._patch(f"/{path}/{id}", self._copy_headers(id) | (headers or {}))

    def look_up_copy(self, path: str, id: int) -> dict[str, Any]:
        lookup = json.dumps({"method": "PATCH", "keys": [f"copy-{id}"], "responses": True})
        headers = self._copy_headers(id) | {"Ringfence-Lookup": lookup}
        found = HTTP.get(f"{self.service.url}/{path}/{id}", headers=headers).raise_for_status()
        record: dict[str, Any] = found.json()["records"][f"copy-{id}"]
        return record

    def _copy_headers(self, id: int) -> dict[str, str]:
        self._grants[-id] = self._grants.get(-id) or self._cluster.run().acquire(f"copy/{id}")["grant"]
        return {"Authorization": "bot", "Ringfence-Grant": self._grants[-id], "Idempotency-Key": f"copy-{id}"}

    def edit_as_person(self, id: int) -> None:
        self._db.execute("UPDATE orders SET text = text || '?' WHERE id = %s", [id])

    def add_order(self) -> int:
        id = next(_ids)
        self._db.execute("INSERT INTO orders (id) VALUES (%s)", [id])
        self._db.execute("INSERT INTO tags VALUES (%s, 'taken')", [id])
        return id

    def _agents_headers(self, id: int) -> dict[str, str]:
        login = {"Authorization": "bot"}
        read = self.read(f"/orders/{id}")
        return login | {
            "Ringfence-Grant": self._cluster.run().acquire(f"order/{id}")["grant"],
            "Idempotency-Key": str(uuid.uuid4()),
            "If-Match": f'"{read.headers["ringfence-version"]}"',
        }

    def _send(self, habit: Habit, id: int, headers: dict[str, str]) -> httpx.Response:
        return self._patch(f"/orders/{id}/{habit.name}", headers)

    def _patch(self, path: str, headers: dict[str, str]) -> httpx.Response:
        """Retry a 503, which a guard sends until it has reached the cluster, or to give way to a person."""

        def attempt() -> httpx.Response | None:
            # A server may close the connection after a 500.
            response = HTTP.patch(self.service.url + path, headers=headers | {"Connection": "close"}, json={})
            return None if response.status_code == 503 else response

        response: httpx.Response = wait_until("the service is not busy", attempt)
        return response

    def _send_with_rival(self, habit: Habit, id: int, headers: dict[str, str]) -> httpx.Response:
        other = self.add_order()
        self._db.execute("INSERT INTO pauses VALUES (%s)", [id])
        with ThreadPoolExecutor(2) as pool:
            try:
                first = pool.submit(self._send, habit, id, headers)
                wait_until("the handler pauses", lambda: first.done() or self._is_waiting("PgSleep"))
                assert not first.done(), f"the handler did not pause: {first.result().text}"
                rival = pool.submit(self._send, habit, other, _persons_headers(habit))
                wait_until("the rival ends or waits", lambda: rival.done() or self._is_waiting("advisory"))
            finally:
                self._db.execute("DELETE FROM pauses")
        rival.result().raise_for_status()
        return first.result()

    def _is_waiting(self, event: str) -> bool:
        return bool(self._db.execute(_WAITING, [event]).rowcount)

    def _rows(self, id: int) -> Rows:
        [(text, tags, fees, numbers)] = self._db.execute(_ROWS, [id]).fetchall()
        return Rows(text, tuple(tags), fees, tuple(numbers))


@contextmanager
def running(
    name: str, directory: Path, postgres: Postgres, cluster: Cluster, is_guarded: bool
) -> Iterator[Application]:
    with temporary_database(postgres) as dsn, psycopg.connect(dsn, autocommit=True) as db:
        db.execute((_HERE / "schema.sql").read_text())
        if is_guarded:
            db.execute(migrations())
            db.execute(_PROTECT)

        service = _Service(name, directory, dsn, cluster.urls)
        service.start(**({} if is_guarded else {"UNGUARDED": "1"}))
        try:
            yield Application(service, dsn, db, cluster)
        finally:
            service.process.kill()


def _persons_headers(habit: Habit) -> dict[str, str]:
    return {"Authorization": "person"} | ({"If-Match": habit.if_match} if habit.if_match else {})


def _body_of(response: httpx.Response) -> object:
    if response.status_code == 500:
        return None
    is_problem = "problem+json" in response.headers.get("content-type", "")
    return response.json()["error"] if is_problem else response.json()
