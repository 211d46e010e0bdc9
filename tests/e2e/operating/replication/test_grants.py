"""Grants are optional, and a follower's waiter gets its grant from the leader."""

import base64
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import wait_until

SCOPE = "svc/orders"


def claims_of(grant):
    return json.loads(base64.urlsafe_b64decode(grant.split(".")[1] + "=="))


def wait_for_waiter(holder):
    wait_until("the request is queued", lambda: holder.call("GET", f"/v1/resources/{SCOPE}")["waiting"])


def test_acquire_and_renew_omit_the_grant_on_request(make_cluster):
    cluster = make_cluster(size=1)
    run = cluster.run()

    lease = run.acquire(SCOPE, key="first", grant=False)
    assert (lease["state"], lease["grant"]) == ("held", None)

    renew = f"/v1/leases/{lease['id']}/renew"
    unsigned = run.call("POST", renew, {"grant": False})
    assert (unsigned["fence"], unsigned["grant"]) == (lease["fence"], None)
    # The option is not part of the request's fingerprint, so a retry can ask for the grant.
    for signed in (
        run.call("POST", renew),
        run.call("POST", renew, {"grant": True}),
        run.acquire(SCOPE, key="first"),
    ):
        assert claims_of(signed["grant"])["fence"] == lease["fence"]

    rejected = run.request("POST", renew, {"grant": "no"})
    assert (rejected.json()["error"], rejected.json()["field"]) == ("invalid_field", "grant")


@pytest.mark.matrix
@pytest.mark.parametrize("grant", [True, False])
def test_waiter_is_granted_on_a_follower_that_receives_no_entries(make_cluster, grant):
    cluster = make_cluster(proxied=True, config={"raft.election_ms": 10_000})
    leader, follower = cluster.leader(), cluster.followers()[0]
    holder, waiter = cluster.run().at(leader.url), cluster.run().at(follower.url)
    held = holder.acquire(SCOPE)

    with ThreadPoolExecutor() as pool:
        # A longer lease must first be renewed, for which the follower needs the entry.
        body = {"write_set": [{"scope": SCOPE, "mode": "exclusive"}], "ttl_ms": 10_000, "wait_ms": 30_000}
        waiting = pool.submit(waiter.request, "POST", "/v1/leases", {**body, "grant": grant})
        wait_for_waiter(holder)
        cluster.wait_caught_up(follower)
        follower.proxy.cut()
        released = holder.request("DELETE", f"/v1/leases/{held['id']}")
        released_at = time.time()
        response = waiting.result()

    lease = response.json()
    assert (response.status_code, lease["state"], lease["fence"]) == (201, "held", held["fence"] + 1)
    assert response.headers["ringfence-revision"] == released.headers["ringfence-revision"]
    assert follower.applied_index < int(released.headers["ringfence-revision"].rsplit("-", 1)[1])
    if grant:
        assert claims_of(lease["grant"])["exp"] <= released_at + 11
        check = {"grant": lease["grant"], "resource": SCOPE, "action": "write"}
        assert cluster.role("target").at(leader.url).call("POST", "/v1/verify", check)["allowed"]
    else:
        assert lease["grant"] is None


def test_cached_grant_is_rejected_once_its_lease_has_ended(make_cluster):
    cluster = make_cluster(size=1)
    run, target = cluster.run(), cluster.role("target")
    lease = run.acquire(SCOPE)

    def verify(grant=lease["grant"], resource=SCOPE):
        return target.request("POST", "/v1/verify", {"grant": grant, "resource": resource, "action": "write"})

    assert [verify().status_code for _ in range(2)] == [200, 200]
    assert verify(resource="svc/payments").json()["error"] == "out_of_scope"
    assert verify(grant=lease["grant"][:-8] + "A" * 8).json()["error"] == "unauthenticated"
    run.call("DELETE", f"/v1/leases/{lease['id']}")
    assert verify().is_client_error
