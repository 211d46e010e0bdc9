"""A route that has committed twice refuses agents, until its owner chooses `atomic`."""

import json
import threading

import psycopg
import pytest
from ringfence.guard._database.commit_counts import CommitCount, counting, watch_commits
from ringfence.guard._database.coroutines import entered, resolved
from sqlalchemy.exc import IntegrityError

from .store import ANN, STACKS, Entry, set_price
from .support import result
from .test_commits import APPEND, CREATED, UNKNOWN, run, steps

REFUSED = (403, "action_not_permitted")
FORGET = "UPDATE ringfence.history SET repeated_commits = DEFAULT"


@pytest.fixture
def fresh(note):
    note.sql(FORGET)
    yield note
    note.sql(FORGET)


def write(note, handler, headers=None, atomic=None):
    return note.write(headers or note.headers(), handler, atomic=atomic)


def test_half_a_write_happens_only_once(fresh, make_note):
    def move(source):
        return steps(source, APPEND, "commit", APPEND.format(id=make_note().id), "commit")

    note, single = fresh, steps(fresh, APPEND, "commit")
    assert result(write(note, single, earlier := note.headers())) == CREATED
    assert result(write(note, move(note))) == UNKNOWN

    other = make_note()
    refusal = write(other, move(other))
    assert (result(refusal), other.text) == (REFUSED, "old")
    assert "True is wrong" in json.loads(refusal.body)["detail"]
    assert result(write(note, single, earlier)) == (200, "replayed")

    assert (result(write(other, move(other), atomic=True))[0], other.text) == (403, "old")
    for atomic in (True, False):
        twice = steps(other, APPEND, "commit", APPEND, "commit")
        assert result(write(other, twice, atomic=atomic)) == CREATED


def test_a_success_counts_only_with_changes_after_a_commit(fresh):
    once = steps(fresh, "SELECT 1", "commit", APPEND, "commit", "SELECT 1", "commit")
    twice = steps(fresh, APPEND, "commit", APPEND)
    results = [result(write(fresh, handler)) for handler in (once, once, twice, once)]
    assert results == [CREATED, CREATED, CREATED, REFUSED]


@pytest.mark.matrix_except("psycopg", "async session")
@pytest.mark.anyio
async def test_a_persons_commits_are_counted_on_each_driver(db, note):
    async def commit(query):
        async with entered(db.transaction() if hasattr(db, "pgconn") else db.begin()):
            await run(db, query.format(id=note.id))

    note.sql("CREATE TABLE IF NOT EXISTS links (id int REFERENCES notes DEFERRABLE INITIALLY DEFERRED)")
    watch_commits()
    noted = []
    with counting(CommitCount(lambda: noted.append(True))):
        await commit(APPEND)
        await commit("SELECT 1")
        with pytest.raises((IntegrityError, psycopg.IntegrityError)):
            await commit("INSERT INTO links VALUES (-1)")
        await run(db, APPEND.format(id=note.id))
        await resolved(db.rollback())
        await resolved(db.commit())
        assert not noted
        await commit(APPEND)
        assert noted


@pytest.mark.matrix
@pytest.mark.parametrize("stack", STACKS)
def test_a_persons_request_closes_the_route_before_any_agent_is_hurt(store, stack):
    def edit_and_log(db, second):
        set_price(db, next(prices))
        db.commit()
        second.add(Entry(text="edited"))
        second.commit()

    def move(db, _):
        for id in (1, 2):
            set_price(db, next(prices), id)
            db.commit()

    def put_as_person():
        assert store.put(ANN).status_code == 200
        for thread in threading.enumerate():
            if thread.name == "ringfence: route":
                thread.join()

    prices = iter(range(100))
    with store.serving(stack):
        store.handler = edit_and_log
        put_as_person()
        assert store.put(store.headers()).status_code == 200

        # The recording is held up, which a person must not notice. The next request makes up for it.
        store.handler = move
        with psycopg.connect(store.dsn) as other:
            other.execute("SELECT FROM ringfence.history FOR UPDATE")
            put_as_person()
        put_as_person()

        before = store.rows()
        assert (store.put(store.headers()).json()["error"], store.rows()) == (REFUSED[1], before)
