"""A lock delay does not let its former holder overtake the wait queue."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import wait_until

SCOPE = "job/nightly"
WRITE_SET = [{"scope": SCOPE, "mode": "exclusive"}]
EXPIRING = {"write_set": WRITE_SET, "ttl_ms": 1_000, "lock_delay_ms": 3_000}
# The TTL and the lock delay take 4 s. The rest is a margin for a busy machine.
WAIT_MS = 15_000


@pytest.mark.matrix
def test_a_holder_that_keeps_expiring_and_reacquiring_does_not_starve_a_waiter(tenant):
    holder, waiter = tenant.run, tenant.new_run()
    first = holder.call("POST", "/v1/leases", EXPIRING)
    with ThreadPoolExecutor(1) as pool:
        wait = pool.submit(waiter.send, "POST", "/v1/leases", {"write_set": WRITE_SET, "wait_ms": WAIT_MS})
        wait_until("the request is queued", lambda: wait.done() or tenant.leases("waiting"))
        overtakes = []

        def reacquire():
            response = holder.send("POST", "/v1/leases", EXPIRING)
            assert response.status_code in (201, 409), response.text
            if response.is_success:
                overtakes.append(response.json()["fence"])
            return wait.done()

        wait_until("the wait ends", reacquire)

    response = wait.result()
    assert response.status_code == 201, f"overtaken {len(overtakes)} times: {response.text}"
    assert overtakes == []
    assert response.json()["fence"] > first["fence"]


def test_a_holder_reacquires_during_its_lock_delay_if_no_run_waits(tenant):
    tenant.run.call("POST", "/v1/leases", EXPIRING | {"lock_delay_ms": 60_000})
    wait_until("the lease expires", lambda: not tenant.leases())
    assert tenant.new_run().send("POST", "/v1/leases", EXPIRING).status_code == 409
    assert tenant.run.send("POST", "/v1/leases", EXPIRING).status_code == 201
