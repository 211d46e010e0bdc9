"""A handler stops at its own commit if the guard is going to reject its changes."""

import inspect
from contextlib import suppress

import pytest
from ringfence.guard import Route
from ringfence.guard._database.coroutines import entered, resolved, run_blocking
from sqlalchemy import text
from sqlalchemy.orm import Session

from .support import Note, result

pytestmark = pytest.mark.anyio

CREATED, STALE = (200, "created"), (412, "stale_version")
EDIT = "UPDATE notes SET text = text || '!' WHERE id = {id}"
LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
SETUP = """
    CREATE FUNCTION release_lock(int) RETURNS boolean LANGUAGE sql AS 'SELECT pg_advisory_unlock($1)';
    CREATE ROLE commit_usage; CREATE ROLE commit_nothing;
    GRANT USAGE ON SCHEMA ringfence TO commit_usage;
    GRANT ALL ON notes TO commit_usage, commit_nothing"""


@pytest.fixture(scope="module", autouse=True)
def setup(postgres, shared_dsn, guard):
    postgres.sql(shared_dsn, SETUP)
    yield
    guard._services.uses_positions = False


class Handler:
    """The steps of a handler. Each name in `removed` stands for a file."""

    def __init__(self, guard, db, note):
        self._guard, self._db, self._note = guard, db, note
        self.position = guard.read_position()
        self.removed = []

    async def sql(self, query):
        query = query.format(id=self._note.id)
        return await resolved(self._db.execute(query if hasattr(self._db, "pgconn") else text(query)))

    async def commit(self, query=EDIT):
        await self.sql(query)
        await resolved(self._db.commit())
        self.removed.append("file")

    async def block(self):
        async with entered(self._db.transaction() if hasattr(self._db, "pgconn") else self._db.begin()):
            await self.sql(EDIT)
        self.removed.append("file")

    async def write(self, script, atomic=False):
        route = Route("note", "edit", protected=True, positions=True, atomic=atomic)
        headers = self._note.headers("note/**", versioned=False) | {"Ringfence-Read-Position": self.position}
        call = (self._db, route, self._note.request(headers))
        if inspect.iscoroutinefunction(self._db.commit):
            return result(await self._guard.execute_async(*call, lambda _: script()))
        return result(self._guard.execute(*call, lambda _: run_blocking(script())))

    async def assert_stops_only_if_stale(self, script, **options):
        self._note.sql(EDIT)
        assert (await self.write(script, **options), self.removed) == (STALE, [])

        self.position = self._guard.read_position()
        assert await self.write(script, **options) == CREATED
        assert self.removed and self._note.text == "old!!"


@pytest.fixture
def handler(guard, grants, db, note):
    return Handler(guard, db, note)


@pytest.mark.matrix_except("psycopg-commit")
@pytest.mark.parametrize("form", ["commit", "block"])
async def test_a_stale_handler_stops_at_its_commit(handler, form):
    await handler.assert_stops_only_if_stale(getattr(handler, form))


@pytest.mark.matrix_except("commit-psycopg")
@pytest.mark.parametrize("db", ["psycopg", "autocommit", "async session"], indirect=True)
@pytest.mark.parametrize("form", ["commit", "block"])
async def test_the_commit_of_an_atomic_route_is_checked_too(handler, form):
    await handler.assert_stops_only_if_stale(getattr(handler, form), atomic=True)


@pytest.mark.parametrize("db", ["autocommit"], indirect=True)
@pytest.mark.parametrize("atomic", [True, False])
async def test_a_stale_handler_stops_at_a_statement_that_would_commit(handler, atomic):
    async def script():
        for query in (EDIT, "INSERT INTO notes DEFAULT VALUES"):
            with suppress(Exception):
                await handler.sql(query)
                handler.removed.append("file")

    await handler.assert_stops_only_if_stale(script, atomic=atomic)


@pytest.mark.parametrize("db", ["session"], indirect=True)
async def test_a_session_is_flushed_before_the_check(handler, db: Session, note):
    async def script():
        db.get(Note, note.id).text += "!"
        db.commit()
        handler.removed.append("file")

    await handler.assert_stops_only_if_stale(script)


@pytest.mark.matrix_except("psycopg")
async def test_a_handler_that_catches_the_rejection_cannot_commit_again(handler, note):
    async def script():
        await handler.sql("SELECT pg_advisory_lock({id})")
        for query in (EDIT, "SELECT 1"):
            with suppress(Exception):
                await handler.commit(query)
        # As after any failed commit, the connection is usable.
        await handler.sql("SELECT release_lock({id})")

    await handler.assert_stops_only_if_stale(script)
    assert note.sql("SELECT pg_try_advisory_xact_lock({id})")


@pytest.mark.matrix_except("commit_nothing-psycopg")
@pytest.mark.parametrize("db", ["psycopg", "async session"], indirect=True)
@pytest.mark.parametrize("role", ["commit_usage", "commit_nothing"])
async def test_the_check_runs_under_the_guards_role(handler, role):
    async def script():
        await handler.sql(f"SET ROLE {role}")
        await handler.commit()
        assert [*await handler.sql("SELECT current_user")] == [(role,)]
        await handler.sql("RESET ROLE")

    await handler.assert_stops_only_if_stale(script)


@pytest.mark.matrix_except("session")
@pytest.mark.parametrize("db", ["psycopg", "session"], indirect=True)
async def test_a_stale_change_that_the_handler_rolls_back_is_not_checked(handler, db, note):
    async def script():
        await handler.sql(EDIT)
        db.rollback()
        await handler.commit("INSERT INTO notes DEFAULT VALUES")

    note.sql(EDIT)
    assert (await handler.write(script), handler.removed) == (CREATED, ["file"])


@pytest.mark.matrix
@pytest.mark.parametrize("db", ["psycopg"], indirect=True)
async def test_an_atomic_handler_that_commits_each_of_2000_rows_takes_64_locks(handler, guard, db, note):
    async def script():
        [(before,)] = db.execute(LOCKS)
        for number in numbers:
            await handler.commit(EDIT.format(id=number))
        assert db.execute(LOCKS).fetchone() == (before + 64,)

    numbers = note.sql("""WITH added AS (INSERT INTO notes (text) SELECT '' FROM generate_series(1, 2000)
        RETURNING id) SELECT array_agg(id) FROM added""")
    handler.position = guard.read_position()
    assert (await handler.write(script, atomic=True), len(handler.removed)) == (CREATED, 2000)
