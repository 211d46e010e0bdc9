"""A handler's commit is real, and leaves the same rows with and without the guard."""

import dataclasses
import inspect
import json
from contextlib import suppress

import fastapi
import flask
import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import ExternalEffect, Response, Route
from ringfence.guard._database.coroutines import entered, resolved, run_blocking
from sqlalchemy import event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from guard.sql.support import PREVIEW

from .signing import holding
from .store import STACKS, set_price
from .support import Note, result

ROUTE = Route("note/{id}", "edit", protected=True, atomic=False)
CREATED, UNKNOWN = (200, "created"), (409, "outcome_unknown")
APPEND = "UPDATE notes SET text = text || '!' WHERE id = {id}"


async def execute(guard, db, request, handler, **options):
    route = dataclasses.replace(ROUTE, **options)
    if inspect.iscoroutinefunction(db.commit):
        return await guard.execute_async(db, route, request, handler)
    return guard.execute(db, route, request, lambda write: run_blocking(handler(write)))


async def run(db, query):
    await resolved(db.execute(query if hasattr(db, "pgconn") else text(query)))


def steps(note, *actions):
    """Return a handler that runs statements, commits and functions."""

    def handler(write):
        for step in actions:
            if callable(step):
                step()
            elif step == "commit":
                write.db.commit()
            else:
                write.db.execute(step.format(id=note.id))

    return handler


async def script(db, note):
    is_psycopg = hasattr(db, "pgconn")

    async def append(value):
        query = f"UPDATE notes SET text = text || {value} WHERE id = {note.id}"
        await resolved(db.execute(query if is_psycopg else text(query)))

    await append("'1'")
    await resolved(db.commit())
    await append("'2'")
    await resolved(db.rollback())
    async with entered(db.transaction() if is_psycopg else db.begin()):
        await append("'3'")
    await resolved(db.rollback())
    with suppress(IntegrityError, psycopg.IntegrityError):
        async with entered(db.transaction() if is_psycopg else db.begin()):
            await append("'4'")
            await append("NULL")
    await append("'5'")
    await resolved(db.commit())


@pytest.mark.matrix_except("psycopg-False", "session-True", "async session-False")
@pytest.mark.anyio
@pytest.mark.parametrize("has_read", [False, True])
async def test_commits_and_rollbacks_act_as_for_a_person(guard, db, note, make_note, has_read):
    async def handler(_):
        await script(db, note)
        assert note.text == other.text != "old"

    await script(db, other := make_note())
    if has_read:
        await run(db, "SELECT 1")
    request = note.request(note.headers())
    response = await execute(guard, db, request, handler)
    assert result(response) == CREATED and response.headers["etag"] == note.etag

    replay = await execute(guard, db, request, handler)
    assert result(replay) == (200, "replayed") and replay.headers["etag"] == note.etag


@pytest.mark.matrix_except("psycopg")
@pytest.mark.anyio
async def test_the_commits_of_an_atomic_route_become_durable_only_with_the_guards(guard, db, note, make_note):
    async def write(row, status):
        async def handler(_):
            await script(db, row)
            assert row.text == "old"
            return {"error": "own"}, status

        return result(await execute(guard, db, note.request(note.headers()), handler, atomic=True))

    other = make_note()
    assert await write(note, 409) == (409, "own")
    assert await write(other, 200) == (403, "out_of_scope")
    assert note.text == other.text == "old"

    assert await write(note, 200) == CREATED
    await script(db, other)
    assert note.text == other.text != "old"


@pytest.mark.matrix_except("async session")
@pytest.mark.anyio
async def test_a_retry_does_not_pay_again_after_a_committed_marker(guard, db, note):
    async def handler(_):
        await run(db, APPEND.format(id=note.id))
        await resolved(db.commit())
        payments.append(note.text)
        raise TimeoutError

    payments, request = [], note.request(note.headers())
    with pytest.raises(TimeoutError):
        await execute(guard, db, request, handler)
    retry = await execute(guard, db, request, handler)
    assert (result(retry), payments, note.text) == (UNKNOWN, ["old!"], "old!")
    assert b"new run" in retry.body

    # Only that key is held back, until an operator resolves it.
    assert result(note.write(note.headers())) == CREATED
    [unknown] = (each for each in guard.unknown() if each.resource == note.resource)
    guard.resolve(unknown, Response.json({}), evidence="the provider has the payment")
    assert result(await execute(guard, db, request, handler)) == (200, "replayed")


def test_a_resend_waits_while_the_handler_goes_on(note, shared_dsn):
    def resend():
        with psycopg.connect(shared_dsn) as other:
            resends.append(result(note.write(headers, db=other)))

    resends, headers = [], note.headers()
    assert result(note.write(headers, steps(note, APPEND, "commit", resend))) == CREATED
    assert (resends, note.text) == ([(409, "operation_in_progress")], "old!")


def test_a_commit_without_changes_leaves_the_key_free(note):
    headers = note.headers()
    with pytest.raises(ZeroDivisionError):
        note.write(headers, steps(note, "SELECT 1", "commit", APPEND, lambda: 1 / 0))
    assert note.text == "old" and result(note.write(headers)) == CREATED


@pytest.mark.parametrize("cause", ["stale_version", "stale_fence", "out_of_scope"])
def test_a_rejection_after_a_commit_is_never_one_that_clients_resend(guard, grants, note, make_note, cause):
    other, headers = make_note(), note.headers()
    interference = {
        "stale_version": lambda: note.sql("UPDATE notes SET version = 2 WHERE id = {id}"),
        "stale_fence": lambda: guard.observe(grants.issue(note.resource)),
        "out_of_scope": APPEND.format(id=other.id),
    }
    handler = steps(note, APPEND, "commit", interference[cause], APPEND, "commit")
    response = note.write(headers, handler)
    problem = json.loads(response.body)
    assert (result(response), problem["cause"]["error"], problem["applied"]) == (UNKNOWN, cause, "unknown")
    assert "new run" in problem["detail"] and "`atomic`" in problem["detail"]
    assert result(note.write(headers, handler)) == UNKNOWN
    assert (note.text, other.text) == ("old!", "old")


def test_an_edit_after_the_last_commit_fails_nothing_and_is_not_in_the_etag(note):
    def edit():
        etags.append(note.etag)
        note.sql(APPEND)

    etags = []
    response = note.write(note.headers(), steps(note, APPEND, "commit", edit))
    assert result(response) == CREATED and [response.headers["etag"]] == etags != [note.etag]


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_new_row_conflicts_with_a_person_but_not_with_its_own_commit(guard, note, monkeypatch, is_edited):
    monkeypatch.setattr(guard._services, "uses_positions", True)
    headers = note.headers("note/**", versioned=False) | {"Ringfence-Read-Position": guard.read_position()}
    append = "UPDATE notes SET text = text || '!' WHERE parent = {id}"
    edit = [lambda: note.sql(append)] * is_edited
    handler = steps(note, "INSERT INTO notes (parent) VALUES ({id})", "commit", *edit, append, "commit")
    response = note.write(headers, handler, "note", positions=True)
    assert result(response) == (UNKNOWN if is_edited else CREATED)
    assert note.sql("SELECT text FROM notes WHERE parent = {id}") == "old!"


def test_a_dry_run_ends_at_the_first_commit(note, grants):
    removed = []
    handler = steps(note, APPEND, "commit", lambda: removed.append("file"))
    held = note.write(holding(grants, note.headers(), note.resource), handler, summary=True)
    assert result(held) == (409, "approval_required") and "summary" in json.loads(held.body)

    preview = note.write(note.headers() | PREVIEW, handler, previews=True)
    assert result(preview) == (200, "previewed") and json.loads(preview.body)["refused"] is None
    assert (removed, note.text) == ([], "old")


@pytest.mark.matrix_except("psycopg")
@pytest.mark.anyio
async def test_a_deferred_constraint_fails_the_handlers_own_commit(guard, db, note):
    async def handler(_):
        with pytest.raises((IntegrityError, psycopg.IntegrityError)):
            async with entered(db.transaction() if hasattr(db, "pgconn") else db.begin()):
                await run(db, APPEND.format(id=note.id))
                await run(db, "INSERT INTO links VALUES (-1)")
        await run(db, APPEND.format(id=note.id))
        await resolved(db.commit())

    note.sql("CREATE TABLE IF NOT EXISTS links (id int REFERENCES notes DEFERRABLE INITIALLY DEFERRED)")
    assert result(await execute(guard, db, note.request(note.headers()), handler)) == CREATED
    assert note.text == "old!"


@pytest.mark.anyio
@pytest.mark.parametrize("db", ["autocommit"], indirect=True)
async def test_autocommit_is_one_transaction_unless_the_handler_fails_by_itself(db, note, make_note):
    other = make_note()
    rejected = steps(note, APPEND, APPEND.format(id=other.id))
    assert result(note.write(note.headers(), rejected, db=db)) == (403, "out_of_scope")
    failing = steps(note, APPEND, lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        note.write(note.headers(), failing, db=db, atomic=True)
    assert note.text == "old"

    with pytest.raises(ZeroDivisionError):
        note.write(headers := note.headers(), failing, db=db)
    assert (result(note.write(headers, failing, db=db)), note.text) == (UNKNOWN, "old!")


def test_a_block_within_a_dependencys_transaction_is_no_commit(note, shared_dsn):
    def handler(write):
        with write.db.transaction():
            write.db.execute(APPEND.format(id=note.id))
        return {}, 400

    with psycopg.connect(shared_dsn) as db:
        db.execute("SELECT 1")
        assert note.write(note.headers(), handler, db=db).status == 400
    assert note.text == "old"


def test_a_write_in_the_applications_transaction_commits_only_if_it_is_atomic(guard, note, shared_dsn):
    def write(**options):
        with psycopg.connect(shared_dsn) as db:
            db.execute("SELECT 1")
            route, request = dataclasses.replace(ROUTE, **options), note.request(note.headers())
            return result(guard.execute(db, route, request, steps(note, APPEND, "commit"), commit=False))

    with pytest.raises(ConfigurationError, match="`atomic`"):
        write()
    assert (write(atomic=True), note.text) == (CREATED, "old!")


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_handler_with_its_own_version_column_can_commit(note, shared_dsn, is_overtaken):
    def save(write):
        version = write.next_version(note.sql("SELECT version FROM notes WHERE id = {id}"))
        write.db.execute("UPDATE notes SET version = %s WHERE id = %s", [version, note.id])
        write.db.commit()

    def handler(write):
        save(write)
        if is_overtaken:
            with psycopg.connect(shared_dsn) as other:
                later = headers | {"If-Match": '"2"', "Idempotency-Key": f"later-write-of-note-{note.id}"}
                assert result(note.write(later, save, db=other, protected=False)) == CREATED
        write.db.execute(APPEND.format(id=note.id))

    headers = note.headers() | {"If-Match": '"1"'}
    with pytest.raises(ConfigurationError, match="version was not checked"):
        note.write(headers, steps(note, APPEND, "commit"), protected=False)
    assert result(note.write(headers, handler, protected=False)) == (UNKNOWN if is_overtaken else CREATED)
    assert note.text == ("old" if is_overtaken else "old!")


def test_the_marker_of_an_external_effect_survives_its_failure(note):
    headers, effect = note.headers(), ExternalEffect(60)
    handler = steps(note, APPEND, "commit", APPEND, lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        note.write(headers, handler, effect=effect)
    assert (result(note.write(headers, handler, effect=effect)), note.text) == (UNKNOWN, "old!")


@pytest.mark.matrix_except("flask")
@pytest.mark.parametrize("stack", STACKS)
def test_a_handlers_own_4xx_after_its_commit_is_replayed(store, stack):
    def handler(db, _):
        set_price(db, next(prices))
        db.commit()
        if stack == "flask":
            flask.abort(410, "declined")
        raise fastapi.HTTPException(410, "declined")

    store.handler, prices = handler, iter([90, 80])
    with store.serving(stack):
        headers = store.headers()
        first, retry = store.put(headers), store.put(headers)
    assert (first.status_code, retry.status_code, retry.headers["Ringfence-Outcome"]) == (
        410,
        410,
        "replayed",
    )
    assert "declined" in first.text and retry.text == first.text and store.rows()[0] == [90, 100]


def test_a_listener_gives_each_transaction_its_local_settings(note, engine):
    def handler(write):
        write.db.get(Note, note.id).text = "agent"
        write.db.commit()
        write.db.rollback()
        return {"tenant": write.db.scalar(text("SELECT current_setting('app.tenant')"))}

    with Session(engine) as db:
        event.listen(db, "after_begin", lambda *it: it[2].execute(text("SET LOCAL app.tenant = 'a'")))
        assert json.loads(note.write(note.headers(), handler, db=db).body) == {"tenant": "a"}


@pytest.mark.parametrize("has_read", [False, True])
def test_hooks_run_once_after_the_real_commit(note, engine, has_read):
    def handler(write):
        write.db.get(Note, note.id).text = None
        with suppress(IntegrityError):
            write.db.commit()
        write.db.rollback()
        write.db.get(Note, note.id).text = "agent"
        event.listen(write.db, "after_commit", lambda _: seen.append("added"))
        write.db.commit()
        write.db.close()

    def write(headers):
        seen.clear()
        with Session(engine) as db:
            event.listen(db, "after_commit", lambda _: seen.append(note.text))
            if has_read:
                db.get(Note, note.id)
            return result(note.write(headers, handler, db=db, previews=True))[1], seen

    seen, headers = [], note.headers()
    assert write(headers | PREVIEW) == ("previewed", [])
    assert write(headers) == ("created", ["agent", "added"])
    assert write(headers) == ("replayed", [])
    assert write(headers | {"Idempotency-Key": "other"}) == ("stale_version", [])
