"""Two resource IDs that the database takes for one row never both win with one version."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import psycopg
import pytest
from ringfence.guard import ExternalEffect

from harness import wait_until

from ..support import CURRENT
from .support import ROUTE, create, outcome, request_for

TEXT_KEYS = replace(ROUTE, text_keys=True)
ID = uuid.UUID("ea0a57c8-6e84-4c60-a88b-3be19df49e8f")


@pytest.mark.parametrize(
    ("kind", "first", "second"),
    [("int", "71", "071"), ("numeric", "+72", "72.0"), ("uuid", str(ID).upper(), ID.hex)],
)
def test_only_one_spelling_wins(guard, db, shared_dsn, kind, first, second):
    db.execute(f"CREATE TABLE by_{kind} AS SELECT '{first}'::{kind} AS id, 1 AS version")
    rivals = []

    def put(connection, id, after_read=lambda: None):
        def handler(write):
            [(version,)] = write.db.execute(f"SELECT version FROM by_{kind} WHERE id = %s", [id])
            after_read()
            write.db.execute(f"UPDATE by_{kind} SET version = %s", [write.next_version(version)])

        return outcome(guard.execute(connection, TEXT_KEYS, requests[id], handler))

    def race():
        blockers = f"SELECT pg_blocking_pids({other.info.backend_pid})"
        rivals.append(threads.submit(put, other, second))
        wait_until("the rival ends or waits", lambda: rivals[0].done() or db.execute(blockers).fetchone()[0])

    requests = {id: request_for(id, CURRENT) for id in (first, second)}
    for request in requests.values():  # The first sight of a grant takes locks that would hide the race.
        guard.observe(request.headers["ringfence-grant"])
    with psycopg.connect(shared_dsn, options="-c lock_timeout=60s") as other, ThreadPoolExecutor() as threads:
        assert (put(db, first, race), rivals[0].result()) == ("created", "stale_version")


def test_external_effect_blocks_one_under_another_spelling(guard, db, shared_dsn):
    route, outcomes = replace(TEXT_KEYS, effect=ExternalEffect(60)), []

    def pay(write):
        create(write)
        write.claim()

    def pay_slowly(write):
        pay(write)
        with psycopg.connect(shared_dsn) as other:
            outcomes.extend(
                outcome(guard.execute(other, route, request_for(id), pay)) for id in ("073", "730")
            )

    assert outcome(guard.execute(db, route, request_for("73"), pay_slowly)) == "created"
    assert outcomes == ["operation_in_progress", "created"]
    assert outcome(guard.execute(db, route, request_for("073"), pay)) == "created"


def test_an_unusual_spelling_needs_text_keys_but_a_stored_write_is_still_replayed(guard, db):
    def put(request, route=ROUTE):
        return outcome(guard.execute(db, route, request, create))

    padded = request_for("074")
    assert [put(request_for("74")), put(padded)] == ["created", "invalid_resource"]
    assert b"`text_keys=True`" in guard.execute(db, ROUTE, padded, create).body
    assert [put(padded, TEXT_KEYS), put(padded)] == ["created", "replayed"]


def test_version_read_before_the_handler_is_read_again_after_a_write_to_another_spelling(guard, db):
    def put(request):
        return outcome(guard.execute(db, ROUTE, request, lambda write: write.next_version(1)))

    arrived = [request_for(id, CURRENT) for id in ("n-75", "n-075", "n-750")]
    assert [put(request) for request in arrived] == ["created", "busy", "created"]
    assert put(request_for("n-075", CURRENT)) == "created"  # It still has version 1, so it is another row.
