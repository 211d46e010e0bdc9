"""A write of the previous release that waits for the migration is still checked, and finishes."""

from concurrent.futures import ThreadPoolExecutor

import psycopg

from guard.sql.grants import await_block
from guard.sql.support import migrations_after_0_2_0, migrations_of_0_2_0

from .common_write import ITEMS, UPDATE, read
from .shop import STALE, checked
from .support import OK, dsn_of, grant_for, write


def test_a_write_that_waits_for_the_migration_gets_its_verdict(empty, cleanup):
    empty.execute(migrations_of_0_2_0() + ITEMS)
    agents = [cleanup.enter_context(psycopg.connect(dsn_of(empty), autocommit=True)) for _ in range(2)]

    def attempt():
        positions = read(empty).replace("reads=checked,", "")
        return checked(positions, grant=grant_for("item/1").claims, resource="item/1", check_tables=True)

    outdated = attempt()
    assert write(empty, attempt(), UPDATE)["outcome"] == OK
    attempts, results = [outdated, attempt()], []

    with ThreadPoolExecutor() as pool, empty.transaction():
        empty.execute(migrations_after_0_2_0())
        for agent, each in zip(agents, attempts, strict=True):
            # The guard's own timeouts could end a wait on a slow machine.
            agent.execute("SET lock_timeout = '1min'")
            pid = agent.info.backend_pid
            results.append(pool.submit(write, agent, each, UPDATE))
            await_block(empty, pid)
    assert [result.result()["outcome"] for result in results] == [STALE, OK]
