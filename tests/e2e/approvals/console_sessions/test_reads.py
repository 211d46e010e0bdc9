"""The summary, the wait queue, and the list options that the console uses."""

import pytest

from approvals.rules.tenant import Run

from .support import enqueue

EMPTY = {
    "pending_approvals": 0,
    "newest_pending_approval": None,
    "unknown_operations": 0,
    "held_leases": 0,
    "waiting_leases": 0,
    "active_runs": 0,
    "freeze_reason": None,
}


def ids(items):
    return [item["id"] for item in items]


def test_the_summary_follows_the_state_of_one_tenant(tenant, other, cleanup):
    run = Run(tenant).acquire()
    older, newer = run.claim(), run.claim(command={"artifact": "2.0.0"})
    unknown = run.lose_outcome("orders/1")
    lease = run.api.acquire("orders/7")
    waiter = enqueue(cleanup, tenant, "orders/7")
    assert tenant.approver.call("GET", "/v1/summary") == {
        "pending_approvals": 2,
        "newest_pending_approval": newer["approval"],
        "unknown_operations": 1,
        "held_leases": 2,
        "waiting_leases": 1,
        "active_runs": 2,
        "freeze_reason": None,
    }
    assert other.approver.call("GET", "/v1/summary") == EMPTY

    tenant.approve(newer)
    summary = tenant.approver.call("GET", "/v1/summary")
    assert (summary["pending_approvals"], summary["newest_pending_approval"]) == (1, older["approval"])

    resolution = {"state": "failed", "evidence": "not in the ledger"}
    tenant.approver.call("POST", f"/v1/operations/{unknown['id']}/resolve", resolution)
    tenant.approver.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident"})
    for each in (waiter, lease):
        tenant.admin.call("POST", f"/v1/runs/{each['run']}/revoke", {"reason": "incident"})
    assert tenant.approver.call("GET", "/v1/summary") == EMPTY | {"freeze_reason": "incident"}
    assert other.approver.call("GET", "/v1/summary") == EMPTY


def test_the_queue_names_the_blockers_of_each_waiter(tenant, other, cleanup):
    order, invoice = Run(tenant).api.acquire("shop/orders/7"), Run(tenant).api.acquire("billing/1")
    scopes = ["shop/orders/**", "billing/1", "shop/orders/8"]
    subtree, billing, behind = (enqueue(cleanup, tenant, scope) for scope in scopes)

    def queue(**parameters):
        items = tenant.approver.items("/v1/queue", **parameters)
        assert not any(item["truncated"] or item["lease"].get("grant") for item in items)
        return [(each["lease"]["id"], [(b["lease"], b["state"]) for b in each["blockers"]]) for each in items]

    expected = [
        (subtree["id"], [(order["id"], "held")]),
        (billing["id"], [(invoice["id"], "held")]),
        (behind["id"], [(subtree["id"], "waiting")]),
    ]
    assert queue() == queue(limit=1) == expected
    assert queue(scope="shop/orders/8", limit=1) == [expected[0], expected[2]]
    assert other.admin.items("/v1/queue") == other.admin.items("/v1/queue", scope="billing/1") == []


def test_the_queue_lists_at_most_ten_blockers(tenant, cleanup):
    holder = Run(tenant)
    for number in range(11):
        holder.api.acquire(f"shop/orders/{number}")
    enqueue(cleanup, tenant, "shop/orders/**")
    [item] = tenant.approver.items("/v1/queue")
    assert (len(item["blockers"]), item["truncated"]) == (10, True)


def test_runs_are_listed_newest_first_or_by_id(tenant, other):
    runs, foreign = [Run(tenant).id for _ in range(5)], Run(other).id
    tenant.admin.call("POST", f"/v1/runs/{runs[1]}/revoke", {"reason": "stuck"})
    reader = tenant.approver
    for limit in (2, 100):
        assert ids(reader.items("/v1/runs", order="desc", limit=limit)) == runs[::-1]
    assert ids(reader.items("/v1/runs", order="desc", state="active", limit=2)) == [*runs[:1:-1], runs[0]]
    wanted = ",".join([runs[3], foreign, runs[1], runs[3]])
    for limit in (1, 100):
        assert ids(reader.items("/v1/runs", ids=wanted, limit=limit)) == [runs[1], runs[3]]
    assert reader.send("GET", f"/v1/runs?ids={','.join([foreign] * 101)}").status_code in (400, 422)


@pytest.mark.matrix
def test_audit_records_are_paged_newest_first(tenant, other):
    run, foreign = Run(tenant), Run(other)
    for number in range(4):
        operation = run.lose_outcome(f"orders/{number}")
        run.api.call("DELETE", f"/v1/leases/{run.api.acquire('stock/1')['id']}")
        foreign.api.acquire(f"orders/{number}")
    for path, filters in [
        ("/v1/audit", {}),
        ("/v1/audit", {"resource": "stock/1"}),
        ("/v1/audit", {"operation": operation["id"]}),
        ("/v1/audit", {"run": run.id}),
        (f"/v1/runs/{run.id}/journal", {}),
    ]:
        oldest_first = tenant.auditor.items(path, **filters)
        assert len(oldest_first) >= 3 and {record["tenant"] for record in oldest_first} == {tenant.name}
        for limit in (2, 1000):
            assert tenant.auditor.items(path, order="desc", limit=limit, **filters) == oldest_first[::-1]
        after = oldest_first[0]["seq"]
        assert (
            tenant.auditor.items(path, order="desc", limit=2, after=after, **filters) == oldest_first[:0:-1]
        )


@pytest.mark.parametrize("key", ["charge-7f3a91c2", "charge 7+1&a=b"])
def test_a_key_finds_the_claim_its_replay_and_the_receipt(cluster, tenant, other, key):
    run = Run(tenant)
    operation = run.lose_outcome("orders/7", key)
    run.try_claim(key, resource="orders/7", action="write")
    run.lose_outcome("orders/8")
    Run(other).lose_outcome("orders/9", key)
    receipt = {
        "stage": "completed",
        "resource": "orders/7",
        "idempotency_key": key,
        "provider_reference": "ch_1",
    }
    tenant.target.call("POST", "/v1/audit", receipt)

    for url in cluster.urls:
        auditor = tenant.auditor.at(url)
        records = auditor.items("/v1/audit", key=key)
        assert {(each["tenant"], each["resource"]) for each in records} == {(tenant.name, "orders/7")}
        assert [each["event"] for each in records].count("operation.create") == 2
        assert (records[0]["operation"], records[-1]["provider_reference"]) == (operation["id"], "ch_1")
        assert auditor.items("/v1/audit", key=key, order="desc", limit=1) == records[::-1]
    assert tenant.auditor.items("/v1/audit", key="never-used") == []
    assert tenant.approver.send("GET", "/v1/audit?key=a").status_code == 403


@pytest.mark.parametrize("path", ["/v1/summary", "/v1/scopes", "/v1/queue"])
def test_tenant_reads_need_a_tenant_role(cluster, path):
    assert cluster.nodes[0].get(path).status_code == 401
    assert cluster.operator.send("GET", path).status_code == 403


@pytest.mark.parametrize(
    ("path", "name", "value"),
    [
        ("scopes", "limit", "0"),
        ("scopes", "limit", "1001"),
        ("queue", "scope", "a//b"),
        ("queue", "cursor", "x"),
        ("runs", "order", "newest"),
        ("runs", "ids", "lse_1"),
        ("audit", "order", "down"),
        ("audit?order=desc", "cursor", "x"),
    ],
)
def test_an_invalid_parameter_is_named(cluster, path, name, value):
    response = cluster.role("auditor").send("GET", f"/v1/{path}{'&' if '?' in path else '?'}{name}={value}")
    assert response.status_code in (400, 422)
    assert name in response.text
