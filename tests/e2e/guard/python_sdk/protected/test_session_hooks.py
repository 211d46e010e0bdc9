"""What a request's dependencies, listeners and other sessions commit around an agent's write."""

from contextlib import suppress

import pytest
from ringfence import ConfigurationError
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from guard.sql.support import PREVIEW
from harness.selection import first_in_ci

from .signing import holding
from .store import ANN, BOT, STACKS, Entry, Item, set_price

SESSIONS = pytest.mark.parametrize("stack", first_in_ci("fastapi", "async"))
UNCHANGED = [100, 100]


def commit_price(db, _):
    set_price(db)
    db.commit()


@pytest.mark.matrix_except("fastapi-False")
@pytest.mark.parametrize("atomic", first_in_ci(False, True))
@pytest.mark.parametrize("stack", STACKS)
def test_only_a_successful_write_commits_a_charge_and_runs_its_hooks(store, stack, atomic):
    mails = []
    store.listen("before_commit", lambda db: db.add(Entry(text="outbox")))
    store.listen("after_commit", lambda _: mails.append(store.rows()[0][0]))

    with store.serving(stack, atomic=atomic, summary=True):
        assert (store.rows(), mails) == ((UNCHANGED, []), []), "the check at startup has committed"

        store.before = lambda db, _: db.add(Entry(text="charge"))
        held = holding(store.grants, store.headers(), "store/items/1")
        assert store.put(held).json()["summary"]["title"]
        assert store.put(store.headers() | PREVIEW).headers["Ringfence-Outcome"] == "previewed"
        assert store.put(BOT).status_code == 428
        assert store.put(store.stale_headers()).status_code == 412
        assert (store.rows(), mails) == (([200, 100], []), [])

        headers = store.headers()
        for outcome in ("created", "replayed"):
            assert store.put(headers).headers["Ringfence-Outcome"] == outcome
            assert (store.rows(), mails) == (([90, 100], ["charge", "outbox"]), [90])


@pytest.mark.matrix_except("True-fastapi")
@SESSIONS
@pytest.mark.parametrize("raises", [False, True])
def test_an_atomic_handlers_error_commits_nothing_but_keeps_the_loaded_objects(store, stack, raises):
    def load(db, _):
        db.add(Entry(text="charge"))
        loaded.append(db.get(Item, 2))

    def fail(db, _):
        commit_price(db, _)
        return 1 / 0 if raises else 400

    loaded, store.handler = [], fail
    with store.serving(stack, atomic=True), suppress(ZeroDivisionError):
        store.before = load
        assert store.put(store.headers()).status_code == 400
    assert store.rows() == (UNCHANGED, [])
    assert loaded[0].id == 2  # As for logging middleware, after the session has closed.


@pytest.mark.matrix
@SESSIONS
@pytest.mark.parametrize("leaves_work", [False, True])
def test_before_commit_sees_the_objects_of_each_commit_as_for_a_person(store, stack, leaves_work):
    def note(db):
        if not db.in_nested_transaction():
            seen.extend(each.id for each in db.dirty)

    def handler(db, _):
        set_price(db, cents := db.get(Item, 1).cents - 1)
        db.commit()
        if leaves_work:
            set_price(db, cents, id=2)

    seen, store.handler = [], handler
    store.listen("before_commit", note)
    with store.serving(stack):
        for headers in (lambda: ANN, store.headers):
            seen.clear()
            assert store.put(headers()).status_code == 200
            assert seen == [1, 2][: 1 + leaves_work]


def charge_in_block(db, _):
    with db.begin():
        db.add(Entry(text="charge"))


LATER_WORK = {
    "object": lambda db, _: db.add(Entry(text="charge")),
    "statement": lambda db, _: db.execute(text("INSERT INTO entries (text) VALUES ('charge')")),
    "block": charge_in_block,
    "read": lambda db, _: db.execute(text("SELECT 1")),
}


@SESSIONS
@pytest.mark.parametrize("work", first_in_ci(*LATER_WORK))
def test_later_work_of_a_dependency_commits_only_after_a_successful_write(store, stack, work, caplog):
    mails, lines = [], ["charge"] * (work != "read")
    store.listen("after_commit", mails.append)
    with store.serving(stack):
        store.after = LATER_WORK[work]
        assert store.put(BOT).status_code == 428
        assert store.put(store.stale_headers()).status_code == 412
        store.handler = lambda *_: 400
        assert store.put(store.headers()).status_code == 400
        assert (store.rows()[1], len(mails)) == ([], 0)
        assert ("use another session" in caplog.text) == bool(lines)

        store.handler, headers = lambda db, _: set_price(db), store.headers()
        commits = 1 + len(lines) + (work == "block")
        for outcome in ("created", "replayed"):
            assert store.put(headers).headers["Ringfence-Outcome"] == outcome
            assert (store.rows()[1], len(mails)) == (lines, commits)

        store.handler = lambda *_: 400
        assert (store.put(ANN).status_code, store.rows()[1]) == (400, lines * 2)


@pytest.mark.matrix
@SESSIONS
def test_a_dependency_can_undo_its_own_commit_after_a_rejection(store, stack):
    with store.serving(stack):
        store.before = lambda db, _: db.add(Entry(text="lock")) or db.commit()
        store.after = lambda db, _: db.execute(text("DELETE FROM entries"))
        assert store.put(store.stale_headers()).status_code == 412
    assert store.rows()[1] == []


@pytest.mark.matrix
@SESSIONS
def test_another_session_can_log_a_rejected_write(store, stack):
    def log(db, second):
        second.add(Entry(text="second"))
        db.close()
        db.add(Entry(text="reopened"))

    with store.serving(stack):
        store.after = log
        assert store.put(store.stale_headers()).status_code == 412
    assert store.rows()[1] == ["reopened", "second"]


@pytest.mark.matrix
@SESSIONS
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_transaction_can_end_inside_a_savepoints_block(store, stack, end):
    def handler(db, _):
        with db.begin_nested():
            set_price(db, db.get(Item, 1).cents - 1)
            getattr(db, end)()
        set_price(db, db.get(Item, 2).cents - 1, id=2)

    store.handler = handler
    with store.serving(stack):
        assert store.put(ANN).status_code == store.put(store.headers()).status_code == 200
    assert store.rows()[0] == [98 if end == "commit" else 100, 98]


CHANGES = {
    "update": lambda second: set_price(second, id=2),
    "insert": lambda second: second.add(Item(id=3, cents=1)),
    "delete": lambda second: second.delete(second.get(Item, 2)),
}


@pytest.mark.matrix_except("flask")
@pytest.mark.parametrize("stack", STACKS)
def test_a_change_in_a_second_session_is_rejected_and_never_commits(store, stack):
    def handler(db, second):
        change(second)
        commit_price(db, second)

    store.handler = handler
    with store.serving(stack, atomic=True):
        for change in CHANGES.values():  # noqa: B007
            with pytest.raises(ConfigurationError, match="table items in a second session"):
                store.put(store.headers())
        assert store.rows()[0] == UNCHANGED

        # The handler's own commit raises a rejection first, because that row is outside the lease.
        store.handler = lambda db, second: set_price(second) or set_price(db, id=2) or db.commit()
        with pytest.raises(ConfigurationError, match="second session"):
            store.put(store.headers("store/items/1", "store/@put/**"))
        assert store.rows()[0] == UNCHANGED


@SESSIONS
def test_a_dependencys_own_change_in_a_second_session_passes_unless_the_handler_adds_to_it(store, stack):
    with store.serving(stack):
        store.before = lambda _, second: set_price(second, 7, id=2)
        assert store.put(store.headers()).status_code == 200

        store.before = lambda _, second: set_price(second, 8, id=2)
        store.handler = lambda _, second: set_price(second, 9, id=2)
        with pytest.raises(ConfigurationError, match="second session"):
            store.put(store.headers())
    assert store.rows()[0] == [90, 7]


@pytest.mark.matrix
@SESSIONS
def test_a_second_session_can_log_a_row_that_is_not_committed_yet(store, stack):
    def handler(db, second):
        db.add(Item(id=3, cents=1))
        set_price(second, 100, id=2)  # This changes nothing.
        second.add(Entry(text="created", item_id=3))

    store.handler = handler
    with store.serving(stack):
        assert store.put(store.headers()).status_code == 200
    assert store.rows() == ([100, 100, 1], ["created"])


@pytest.mark.matrix
def test_a_second_session_can_change_a_table_of_that_name_elsewhere(store):
    def handler(db, _):
        set_price(db)
        cache.add(Item(id=1, cents=90))

    store.handler = handler
    with Session(create_engine("sqlite://")) as cache, store.serving("fastapi"):
        assert store.put(store.headers()).status_code == 200
        assert len(cache.new) == 1
