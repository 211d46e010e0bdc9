"""`retain_advisory_locks` makes a handler's session-level lock last until the guard's commit."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from .grants import await_block
from .support import value

RETAIN = "SELECT ringfence.retain_advisory_locks()"


@pytest.mark.matrix_except("7-", "-7, -8-_shared")
@pytest.mark.parametrize("mode", ["", "_shared"])
@pytest.mark.parametrize("key", ["7", "-7", str(2**63 - 1), str(2**32 - 1), "7, 8", "-7, -8"])
def test_unlocked_lock_lasts_until_the_commit_in_its_mode(connect, key, mode):
    handler, other = connect(), connect()
    with handler.transaction():
        handler.execute(f"SELECT pg_advisory_lock{mode}({key})")
        handler.execute(RETAIN)
        assert value(handler, f"SELECT pg_advisory_unlock{mode}({key})")

        assert not value(other, f"SELECT pg_try_advisory_xact_lock({key})")
        assert value(other, f"SELECT pg_try_advisory_xact_lock_shared({key})") == (mode == "_shared")
    assert value(other, f"SELECT pg_try_advisory_xact_lock({key})")


def test_lock_is_retained_ahead_of_a_waiter_and_no_other_session_s_lock_is_taken(connect):
    handler, waiter, other = connect(), connect(), connect()
    other.execute("SELECT pg_advisory_lock_shared(2)")
    handler.execute("SELECT pg_advisory_lock_shared(1)")
    with ThreadPoolExecutor() as pool, handler.transaction():
        pool.submit(waiter.execute, "SELECT pg_advisory_xact_lock(1)")
        await_block(handler, waiter.info.backend_pid)
        handler.execute(RETAIN)
        handler.execute("SELECT pg_advisory_unlock_all()")

        held = "SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
        assert value(handler, held) == 1
