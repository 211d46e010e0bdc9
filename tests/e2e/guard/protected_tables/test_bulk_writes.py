"""A large write is checked in groups of resources, and gets the verdict that each of them would get."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest

from guard.sql.grants import await_block

from .inventory import DELETE, STALE, Inventory
from .shop import position
from .support import OK, admit, transaction

PORTS = "INSERT INTO ports (device) SELECT id FROM devices, generate_series(1, 100) ORDER BY id"


@pytest.fixture
def inventory(agent):
    inventory = Inventory(agent)
    agent.execute(PORTS)
    return inventory


def checked(inventory, device=1):
    fields = {"check_positions": True, "positions": position(inventory.database)}
    return inventory.attempt(resource=f"device/{device}", **fields)


def test_one_changed_row_among_many_conflicts(inventory, person):
    attempt = checked(inventory)
    person.execute("UPDATE ports SET name = 'person' WHERE id IN (100, 200)")
    result = inventory.run(attempt, DELETE)
    assert (result["outcome"], result["resources"]) == (STALE, ["port/100"])

    attempt = checked(inventory)
    person.execute("SELECT ringfence.protect('ports', 'port/{id}')")
    assert inventory.run(attempt, DELETE)["outcome"] == STALE
    assert inventory.run(checked(inventory), DELETE)["outcome"] == OK


def test_one_blocked_resource_among_many_stops_the_write(inventory):
    effect = inventory.attempt(resource="port/100", summary=False, deadline_ms=600_000)
    with inventory.database.transaction():
        admit(inventory.database, effect)
    result = inventory.run(inventory.attempt(), DELETE)
    assert (result["outcome"], result["resource"]) == ("operation_in_progress", "port/100")


@pytest.mark.matrix
def test_cascades_on_separate_rows_do_not_wait_for_each_other(inventory, connect):
    def cascade(database, attempt):
        with transaction(database) as result:
            admitted = admit(database, attempt)
            database.execute(f"DELETE FROM devices WHERE id = {attempt['resource'][-1]}")
            admitted.finish()
            all_checked.wait(30)
        return result["outcome"]

    inventory.database.execute("INSERT INTO devices (id) SELECT generate_series(4, 8);" + PORTS)
    attempts, all_checked = [checked(inventory, device) for device in range(1, 9)], Barrier(8)
    assert inventory.run(checked(inventory), "SELECT 1")["outcome"] == OK
    with ThreadPoolExecutor(8) as threads:
        assert [*threads.map(cascade, [connect() for _ in attempts], attempts)] == [OK] * 8


@pytest.mark.matrix
def test_large_writes_of_resources_with_parts_take_turns(inventory, connect):
    first, second = inventory.database, Inventory(connect(), creates=False)
    first.execute("CREATE TABLE cables (port integer); SELECT ringfence.protect('cables', 'port/{port}')")
    assert inventory.run(checked(inventory), "SELECT 1")["outcome"] == OK
    attempt, other = checked(inventory), checked(inventory, 2)

    with ThreadPoolExecutor(1) as threads:
        with first.transaction():
            admitted = admit(first, attempt)
            first.execute(DELETE)
            admitted.finish()
            waiting = threads.submit(second.run, other, "DELETE FROM devices WHERE id = 2")
            await_block(first, second.database.info.backend_pid)
            # An agent waits only 100 ms for a person.
            first.execute("SELECT pg_sleep(0.3)")
        assert waiting.result()["outcome"] == OK
