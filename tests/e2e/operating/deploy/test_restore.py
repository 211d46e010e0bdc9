"""The restore page works as printed, under the units, with gateways that keep running."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import wait_until

from .installation import GATEWAYS
from .load import Agent
from .reader import section

pytestmark = pytest.mark.matrix


def back_up_during_a_write(installation, billing, agent):
    billing.responding.clear()
    with ThreadPoolExecutor(1) as thread:
        write = thread.submit(agent.write, "during")
        wait_until("the write arrives", lambda: billing.effects["during"])
        installation.reader.type("ringfence cluster backup monday.backup")
        billing.responding.set()
        assert write.result().status_code == 201
    installation.reader.type("scp monday.backup a.example:.")


@pytest.mark.parametrize("source", ["backup", pytest.param("data directory", marks=pytest.mark.long)])
def test_restore_keeps_fences_and_keys_and_starts_frozen(installation, billing, source):
    reader, before = installation.reader, installation.cli("cluster status")
    stop, restore, *resume, unfreeze = section("restore", "Restore from a backup")
    if source != "backup":
        [restore] = section("restore", "Restore from a data directory")
    installation.cli("cluster leader 1")
    old = Agent(installation)
    assert old.write("early").status_code == 201
    back_up_during_a_write(installation, billing, old)
    assert old.write("late").status_code == 201

    for step in (stop, restore, *resume):
        reader.run(step)
    after = installation.cli("cluster status")
    assert after["cluster"] == before["cluster"] and after["incarnation"] != before["incarnation"]
    assert len(after["nodes"]) == 3

    new = Agent(installation)
    assert new.is_frozen
    wait_until(
        "both gateways report the freeze", lambda: all(new.write("late").status_code == 403 for _ in GATEWAYS)
    )
    assert billing.effects["late"] == 1
    if source == "backup":
        [unknown] = installation.cli("op list --state unknown", "default")["items"]
        installation.cli(f"op resolve {unknown['id']} succeeded --evidence refunded", "default")
    reader.run(unfreeze)
    assert new.fence > old.fence
    assert [new.write(key).status_code for key in ("early", "late", "new")] == [201] * 3
    new.write("during")
    assert billing.effects == {"early": 1, "during": 1, "late": 2 if source == "backup" else 1, "new": 1}
    assert old.write("stale").status_code == 401
    assert old.holder.wait() == 3
