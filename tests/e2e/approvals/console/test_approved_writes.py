"""The write that lands is the one that its approver saw, whether a job sends it or the gateway does."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from approvals.rules.tenant import Tenant
from harness import wait_until

from .inventory import ROWS, TIMEOUT_S, Inventory, Write

PAYOUT = Write("POST", "/payouts", {"cents": 49000}, read="/products")
EDIT = "UPDATE supplier SET account = 'GB99'"
PAID = "SELECT array_agg(account) FROM payout"


@pytest.fixture(scope="module")
def service(cluster, postgres, tmp_path_factory):
    with Inventory() as service:
        yield service.start(Tenant(cluster), postgres.create_database(), tmp_path_factory.mktemp("inventory"))


@pytest.fixture
def inventory(service):
    service.db.execute(ROWS)
    return service


def approve(inventory, edit="SELECT"):
    """Wait for requests, run an edit, and approve them. Return the titles that the approver saw."""
    approver, titles = inventory.tenant.approver, []
    requests = wait_until(
        "a person is asked", lambda: [*approver.items("/v1/approvals", state="pending")], TIMEOUT_S
    )
    inventory.db.execute(edit)
    for request in requests:
        titles.append(approver.call("GET", f"/v1/operations/{request['operation_id']}")["summary"]["title"])
        inventory.cli("approval", "approve", request["id"], "--fingerprint", request["fingerprint"])
    return titles


@pytest.mark.matrix
def test_a_job_asks_again_for_a_payout_whose_account_has_changed(inventory):
    job = inventory.assign("pay")
    assert inventory.attempt(job, PAYOUT) and approve(inventory, EDIT) == ["Create payout DE11"]

    with pytest.raises(AssertionError, match=r"the column account of public\.payout differs"):
        inventory.attempt(inventory.resume(job), PAYOUT)
    assert inventory.value(PAID) is None

    job = inventory.assign("pay")
    assert inventory.attempt(job, PAYOUT) and approve(inventory) == ["Create payout GB99"]
    assert inventory.attempt(inventory.resume(job), PAYOUT) == [] and inventory.value(PAID) == ["GB99"]


@pytest.mark.matrix
def test_exec_asks_again_for_a_payout_whose_account_has_changed(inventory):
    agent = inventory.run_under_exec(PAYOUT)
    assert approve(inventory, EDIT) == ["Create payout DE11"]
    assert agent.wait(TIMEOUT_S) != 0 and "the column account of public.payout differs" in agent.stdout
    assert inventory.value(PAID) is None

    agent = inventory.run_under_exec(PAYOUT)
    assert approve(inventory) == ["Create payout GB99"]
    assert agent.wait(TIMEOUT_S) == 0 and inventory.value(PAID) == ["GB99"]


@pytest.mark.parametrize(
    "ports", [pytest.param(100, marks=pytest.mark.matrix), pytest.param(10_000, marks=pytest.mark.long)]
)
def test_eight_concurrent_cascades_all_finish(inventory, ports):
    inventory.db.execute(f"""DELETE FROM device;
        INSERT INTO device (id, name, site) SELECT n, n, '' FROM generate_series(1, 8) n;
        INSERT INTO port (id, device, name, speed)
            SELECT n, n % 8 + 1, '', '' FROM generate_series(1, {8 * ports}) n""")
    writes = [Write("DELETE", f"/devices/{device}") for device in range(1, 9)]
    jobs = [inventory.assign(f"remove-{ports}-{device}") for device in range(1, 9)]

    with ThreadPoolExecutor(8) as threads:
        assert all([*threads.map(inventory.attempt, jobs, writes)]) and len(approve(inventory)) == 8
        assert [*threads.map(inventory.attempt, map(inventory.resume, jobs), writes)] == [[]] * 8
    assert inventory.value("SELECT count(*) FROM port") == 0
