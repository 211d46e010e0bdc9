"""The gateway takes a lease for each write, and a blocked write waits in the cluster's queue."""

import threading

import pytest

from approvals.tenant import Tenant
from harness import wait_until
from harness.gateway import Reply
from harness.wait import holds_for

from ..http_support import PENDING, operation_id, result
from .support import HELD, NOT_ALLOWED, STALE, disconnect, key

ADMISSION = {"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"}
SHORT_WAIT = "limits.wait_ms = 200"


def log_index(cluster):
    return int(cluster.operator.call("GET", "/v1/cluster")["revision"].rsplit("-", 1)[1])


def holders_during(site, background, path, write):
    """Return the holders of a resource while the upstream works on a write."""
    count, gate = len(site.upstream.requests), site.upstream.hold(200)
    pending = background.submit(write)
    site.upstream.wait_for(count + 1)
    holders = site.resource(path)["holders"]
    gate.set()
    return holders, pending.result()


def test_a_write_holds_an_exclusive_lease_until_its_outcome(site, client, background):
    [holder], response = holders_during(site, background, "/files/a", lambda: client.put("/files/a"))
    assert (holder["run"], holder["scope"], holder["mode"]) == (
        client.run.id,
        site.id("/files/a"),
        "exclusive",
    )
    assert "PUT" in holder["purpose"] and operation_id(response) in holder["purpose"]
    assert (result(response), site.resource("/files/a")["holders"]) == (200, [])
    site.upstream.script(Reply(400))
    assert (result(client.put("/files/a")), site.resource("/files/a")["holders"]) == (400, [])


def test_a_covering_lease_of_the_run_is_used_and_kept(site, client, background):
    lease = client.acquire("/files/**")
    holders, response = holders_during(site, background, "/files/a", lambda: client.put("/files/a"))
    assert result(response) == 200
    for each in (holders, site.resource("/files/a")["holders"]):
        assert [holder["lease"] for holder in each] == [lease["id"]]


def test_writes_are_sent_in_the_order_of_their_arrival_at_any_replica(site, background):
    gate, pending = site.upstream.hold(200), []
    for number in range(7):
        pending.append(background.submit(site.client(number % 2).put, "/files/a", b"%d" % number))
        site.upstream.wait_for(1)
        site.wait_for_waiters("/files/a", number)
    gate.set()
    assert [result(each.result()) for each in pending] == [200] * 7
    assert site.bodies() == [b"%d" % number for number in range(7)]


def test_writes_and_lease_requests_share_one_queue(site, client, other, background):
    holder = site.client()
    lease = holder.acquire("/files/a")
    write = background.submit(client.put, "/files/a")
    site.wait_for_waiters("/files/a", 1)
    acquisition = background.submit(other.acquire, "/files/a", wait_ms=20_000)
    site.wait_for_waiters("/files/a", 2)
    holder.release(lease)
    acquisition.result()
    assert (len(site.upstream.requests), result(write.result())) == (1, 200)


def test_a_waiting_write_claims_once_and_connects_at_most_twice(make_site, tenant, background):
    site = make_site()
    holder, client = site.client(), site.client()
    lease = holder.acquire("/files/a")
    pending = background.submit(client.put, "/files/a")
    site.wait_for_waiters("/files/a", 1)
    # The gateway renews its wait every two seconds.
    holds_for("the write waits", lambda: not pending.done(), 2.3)
    holder.release(lease)
    assert result(pending.result()) == 200
    assert site.upstream.connection_count <= 2

    def events():
        records = tenant.auditor.items("/v1/audit")
        found = [record["event"] for record in records if record["event"].startswith("operation.")]
        return "operation.complete" in found and sorted(found)

    assert wait_until("the write is audited", events) == [
        "operation.complete",
        "operation.create",
        "operation.start",
    ]


@pytest.mark.parametrize(
    "has_key", [False, pytest.param(True, marks=pytest.mark.long)], ids=["keyless", "keyed"]
)
def test_a_write_to_a_free_resource_takes_two_log_entries(make_cluster, make_site, has_key):
    cluster, count = make_cluster(1), 30
    client = make_site(tenant=Tenant(cluster)).client()
    client.put("/files/first")
    before = log_index(cluster)
    for number in range(count):
        assert result(client.put(f"/files/{number}", headers=key(f"k{number}") if has_key else {})) == 200
    # Timers, and confirmations that no write follows within 100 ms, add a few entries.
    assert 2 * count <= log_index(cluster) - before < 2.5 * count


def test_a_write_that_cannot_get_its_lease_in_time_names_the_holder(make_site):
    site = make_site(top=SHORT_WAIT)
    holder, client = site.client(name="migration"), site.client()
    lease = holder.acquire("/files/**", purpose="moving files")
    response = client.put("/files/a")
    assert result(response) == HELD
    assert response.headers["retry-after"] and response.headers["x-should-retry"] == "true"
    for part in (holder.run.id, "migration", "moving files", lease["id"], site.id("/files/**")):
        assert part in response.json()["detail"]
    assert (site.upstream.requests, site.resource("/files/a")["waiting"]) == ([], [])
    assert result(client.get("/files/a")) == 200
    holder.release(lease)
    assert result(client.put("/files/a")) == 200


def test_the_wait_limit_does_not_apply_behind_another_write(make_site, background):
    site = make_site(top=SHORT_WAIT)
    gate = site.upstream.hold(200)
    background.submit(site.client().put, "/files/a")
    site.upstream.wait_for(1)
    pending = background.submit(site.client().put, "/files/a")
    holds_for("the write waits", lambda: not pending.done(), 0.6)
    gate.set()
    assert result(pending.result()) == 200


def test_a_run_writes_only_within_its_allow_list_and_authority(site):
    limited = site.client(allow=[site.id("/files/a")])
    assert result(limited.put("/files/b")) == result(limited.get("/files/b")) == NOT_ALLOWED
    proposer = site.client(allow=[site.id("/files/**"), site.id("/tickets")], authority="propose")
    for response in (proposer.put("/files/a"), proposer.post("/tickets")):
        assert response.status_code == 403, response.text
    assert site.upstream.requests == []
    assert result(limited.put("/files/a")) == result(proposer.get("/files/a")) == 200


def test_policies_apply_to_an_automatic_lease(make_site, tenant, background):
    site = make_site()
    client = site.client()
    tenant.set_rules(
        {"scope": site.id("/files/timed"), "max_ttl_ms": 2000, "require": ["max_hold_ms", "stall_ms"]},
        {"scope": site.id("/files/shared"), "lease": "forbidden"},
        {"scope": site.id("/files/gated"), "approval": "per_operation"},
        {"scope": site.id("/tickets/**"), "min_segments": 4},
    )
    assert client.put("/tickets/1").is_client_error
    assert result(client.put("/files/gated")) == PENDING
    assert (site.upstream.requests, site.resource("/files/gated")["holders"]) == ([], [])
    assert result(client.put("/files/timed")) == 200
    [holder], response = holders_during(
        site, background, "/files/shared", lambda: client.put("/files/shared")
    )
    assert (holder["mode"], result(response)) == ("optimistic", 200)


def test_a_run_gets_no_lease_until_it_is_admitted(make_site, tenant):
    site = make_site()
    tenant.set_rules(ADMISSION)
    client = site.client()
    assert result(client.put("/files/a")) == result(client.get("/files/a")) == PENDING
    assert site.upstream.requests == []
    [approval] = tenant.approver.items("/v1/approvals", state="pending")
    tenant.approve(approval | {"approval": approval["id"]})
    assert result(client.put("/files/a")) == 200


def test_a_freeze_stops_new_and_waiting_writes(make_site, tenant, background):
    site = make_site()
    holder, client = site.client(), site.client()
    lease = holder.acquire("/files/a")
    waiting = background.submit(client.put, "/files/a")
    site.wait_for_waiters("/files/a", 1)
    tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident 7"})
    holder.release(lease)
    for response in (waiting.result(), client.put("/files/b"), client.get("/files/b")):
        assert response.status_code == 403 and "incident 7" in response.text
    assert (site.upstream.requests, site.resource("/files/a")["holders"]) == ([], [])
    tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": False, "reason": "over"})
    assert result(client.put("/files/a")) == 200


@pytest.mark.parametrize("end", ["revoked", "expired"])
def test_a_run_that_lost_its_lease_gets_no_automatic_one_until_it_acquires_again(site, client, other, end):
    lease = client.acquire("/files/**", ttl_ms=1000 if end == "expired" else 60_000, lock_delay_ms=0)
    if end == "revoked":
        body = {"fence": lease["fence"], "reason": "hung"}
        site.tenant.admin.call("POST", f"/v1/leases/{lease['id']}/revoke", body)
    wait_until("the lease has ended", lambda: not site.resource("/files/a")["holders"])
    assert result(other.put("/files/a", b"other")) == 200
    response = client.put("/files/a", b"late")
    assert response.is_client_error and response.headers["ringfence-error"] == "lease_ended"
    assert lease["id"] in response.text
    assert result(client.put("/tickets/1", b"elsewhere")) == 200
    client.release(client.acquire("/files/**"))
    assert result(client.put("/files/a", b"again")) == 200
    assert site.bodies() == [b"other", b"elsewhere", b"again"]


def test_a_write_leaves_the_queue_when_its_client_disconnects(site, client, other):
    lease = other.acquire("/files/a")
    connection = client.begin("PUT", "/files/a", b"abandoned")
    site.wait_for_waiters("/files/a", 1)
    disconnect(connection)
    assert site.wait_for_state("canceled")["cancel_reason"] == "not_sent"
    assert site.resource("/files/a")["waiting"] == []
    other.release(lease)
    assert result(client.put("/files/a", b"next")) == 200
    assert site.bodies() == [b"next"]


def test_a_write_of_a_revoked_run_leaves_the_queue(site, client, other, background):
    lease = other.acquire("/files/a")
    pending = background.submit(client.put, "/files/a")
    site.wait_for_waiters("/files/a", 1)
    site.tenant.admin.call("POST", f"/v1/runs/{client.run.id}/revoke", {"reason": "test"})
    other.release(lease)
    assert (pending.result().status_code, site.upstream.requests) == (401, [])


def test_the_queue_moves_on_when_a_replica_dies_with_a_waiting_write(make_site, background):
    site = make_site(replicas=2)
    holder = site.client()
    lease = holder.acquire("/files/a")
    with site.client().begin("PUT", "/files/a", b"lost"):
        site.wait_for_waiters("/files/a", 1)
        pending = background.submit(site.client(1).put, "/files/a", b"next")
        site.wait_for_waiters("/files/a", 2)
        site.replicas[0].kill()
    holder.release(lease)
    assert (result(pending.result()), site.bodies()) == (200, [b"next"])
    assert site.wait_for_state("canceled")["cancel_reason"] == "not_sent"


def test_creates_run_in_parallel(site, background):
    gate = threading.Event()
    site.upstream.default = Reply(201, after=gate)
    pending = [background.submit(site.client(number % 2).post, "/tickets") for number in range(10)]
    site.upstream.wait_for(10)
    gate.set()
    assert [result(each.result()) for each in pending] == [201] * 10


def test_writes_to_different_resources_run_in_parallel(site, client, background):
    gate = site.upstream.hold(200)
    pending = background.submit(client.put, "/files/a")
    site.upstream.wait_for(1)
    assert result(client.put("/files/b")) == 200 and not pending.done()
    gate.set()
    assert result(pending.result()) == 200


def test_deleting_a_parent_waits_for_the_lease_on_a_child(site, client, other, background):
    lease = other.acquire("/files/dir/a")
    pending = background.submit(client.send, "DELETE", "/files/dir/")
    site.wait_for_waiters("/files/dir/a", 1)
    assert site.upstream.requests == []
    other.release(lease)
    assert result(pending.result()) == 200


def test_a_write_to_a_child_waits_for_the_deletion_of_its_parent(site, client, other, background):
    gate = site.upstream.hold(204)
    deletion = background.submit(client.send, "DELETE", "/files/dir")
    site.upstream.wait_for(1)
    write = background.submit(other.put, "/files/dir/a")
    site.wait_for_waiters("/files/dir/a", 1)
    assert len(site.upstream.requests) == 1
    gate.set()
    assert (result(deletion.result()), result(write.result())) == (204, 200)


def test_a_run_that_may_not_lease_the_children_cannot_delete_a_held_one(site, other):
    client = site.client(allow=[site.id("/files/dir")])
    other.acquire("/files/dir/a")
    assert (result(client.send("DELETE", "/files/dir")), site.upstream.requests) == (HELD, [])


def test_twenty_runs_lose_no_increment_of_one_counter(site, background):
    counter, runs = [b"0"], 20
    have_read = threading.Barrier(runs, timeout=60)

    def serve(request):
        if request.method == "PUT":
            counter.append(request.body)
        return Reply(200, counter[-1])

    def increment(client):
        value, rejections = int(client.get("/files/counter").content), 0
        have_read.wait()
        while (status := result(client.put("/files/counter", b"%d" % (value + 1)))) != 200:
            assert status == STALE
            value, rejections = int(client.get("/files/counter").content), rejections + 1
        return rejections

    site.upstream.default = serve
    rejections = list(background.map(increment, [site.client(number % 2) for number in range(runs)]))
    assert counter == [b"%d" % value for value in range(runs + 1)]
    assert rejections.count(0) == 1
