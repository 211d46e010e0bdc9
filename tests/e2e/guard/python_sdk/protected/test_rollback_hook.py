"""`on_rollback` runs once if the guard undoes a handler's work, and never otherwise."""

import asyncio
import contextvars

import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import ExternalEffect, Guard, Route
from ringfence.testing import local_grants
from sqlalchemy import event
from sqlalchemy.orm import Session

from guard.sql.support import PREVIEW

from .support import Row, agent_of, result
from .test_adapters import ADAPTERS

UPDATE = "UPDATE notes SET text = 'agent' WHERE id = {id}"


@pytest.fixture(scope="module")
def requests():
    return []


@pytest.fixture(scope="module")
def guard(shared_dsn, requests):
    return Guard(
        shared_dsn,
        agent=agent_of,
        on_rollback=lambda request: requests.append(getattr(request, "url", request)),
    )


@pytest.fixture(scope="module")
def own_grants(guard):
    with local_grants(guard) as grants:
        yield grants


@pytest.fixture
def note(guard, own_grants, shared_dsn, requests):
    requests.clear()
    with psycopg.connect(shared_dsn, autocommit=True) as person, psycopg.connect(shared_dsn) as db:
        yield Row(guard, own_grants, person, db)


def test_each_rollback_of_a_handler_calls_the_hook(note, requests):
    def overtaken(write):
        note.sql("UPDATE notes SET text = 'person' WHERE id = {id}")
        write.db.execute(UPDATE.format(id=note.id))

    def calls(handler=UPDATE, headers=None, **options):
        requests.clear()
        return result(note.write(note.headers() | (headers or {}), handler, **options))[1], len(requests)

    assert calls(lambda _: ({"error": "own"}, 422)) == ("own", 1)
    assert calls(overtaken) == ("stale_version", 1)
    assert calls("INSERT INTO notes DEFAULT VALUES") == ("out_of_scope", 1)
    assert calls(headers=PREVIEW, previews=True) == ("previewed", 1)
    assert requests[0].path == note.path

    for options in ({}, {"effect": ExternalEffect(60)}):
        with pytest.raises(psycopg.DataError):
            calls("SELECT 1 / 0", **options)
        assert len(requests) == 1


def test_a_commit_and_a_request_without_a_handler_do_not_call_it(note, requests):
    headers = note.headers()
    assert result(note.write(headers)) == (200, "created")
    assert result(note.write(headers)) == (200, "replayed")
    assert result(note.write(headers | {"Idempotency-Key": "other"})) == (412, "stale_version")
    assert not requests


def test_a_failed_commit_calls_it_but_an_error_after_the_commit_does_not(note, requests, engine):
    twice = "CREATE TEMP TABLE once (id int UNIQUE INITIALLY DEFERRED); INSERT INTO once VALUES (1), (1)"
    with pytest.raises(psycopg.IntegrityError):
        note.write(note.headers(), twice)
    assert len(requests) == 1

    with Session(engine) as db, pytest.raises(ZeroDivisionError):
        event.listen(db, "after_commit", lambda _: 1 / 0)
        note.write(note.headers(), lambda _: None, db=db)
    assert len(requests) == 1


@pytest.mark.matrix
@pytest.mark.anyio
async def test_a_canceled_handler_calls_it(guard, note, requests, shared_dsn):
    async def handler(_):
        task.cancel()
        await asyncio.Event().wait()

    route, request = Route("note/{id}", "edit", protected=True), note.request(note.headers())
    async with await psycopg.AsyncConnection.connect(shared_dsn) as db:
        task = asyncio.ensure_future(guard.execute_async(db, route, request, handler))
        await asyncio.wait([task])
    assert task.cancelled() and requests == [request]


@pytest.mark.matrix
def test_the_hook_has_the_handlers_context(note, shared_dsn):
    def handler(_):
        queue.set(["deleted"])
        return {"error": "own"}, 422

    queue = contextvars.ContextVar("queue")
    with local_grants(guard := Guard(shared_dsn, on_rollback=lambda _: queue.get().clear())) as grants:
        request = note.request(note.headers() | {"Ringfence-Grant": grants.issue(note.resource)})
        with psycopg.connect(shared_dsn) as db:
            guard.execute(db, Route("note/{id}", "edit", protected=True), request, handler)
    assert queue.get() == []


@ADAPTERS
def test_an_adapter_passes_the_frameworks_request(serve, guard, engine, note, requests):
    def refuse(*_):
        raise KeyError

    client = serve(guard, engine)
    event.listen(Session, "before_flush", refuse)
    try:
        with pytest.raises(KeyError):
            client.put(f"{note.path}?text=a", headers=note.headers())
    finally:
        event.remove(Session, "before_flush", refuse)
    [url] = requests
    assert str(url).endswith(f"{note.path}?text=a")


def test_the_hook_must_be_a_plain_function(shared_dsn):
    for hook in ("clear", asyncio.sleep):
        with pytest.raises(ConfigurationError, match="`on_rollback`"):
            Guard(shared_dsn, on_rollback=hook)
