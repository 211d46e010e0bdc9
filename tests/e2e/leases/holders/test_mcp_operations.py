"""The MCP server reports an operation's true state and a way to finish it."""

import pytest

from harness import wait_until
from harness.api import HTTP

from .tenant import Tenant

RESOURCE = "notification-policy/alerts"
PATH = "/v1/notification-policies/alerts"
COMMAND = {"destinations": ["mail:on-call"], "severity": "high"}


def acquire(mcp, **fields):
    return mcp.call("acquire_lease", write_set=[{"scope": RESOURCE, "mode": "exclusive"}], **fields)["lease"]


def claim(mcp, **fields):
    return mcp.call(
        "claim_operation", slot="one", resource=RESOURCE, action="update", command=COMMAND, **fields
    )


def approve(tenant, operation):
    decision = {"fingerprint": operation["fingerprint"]}
    tenant.role("approver").call("POST", f"/v1/approvals/{operation['approval']}/approve", decision)


@pytest.fixture(params=["same-run", "new-run"])
def interrupted(request, mcp, cluster, tenant):
    """The key of an operation whose lease ended while the MCP server was down."""
    lease, key = acquire(mcp), claim(mcp)["key"]
    assert mcp.call("start_operation", key=key, lease=lease["id"])["operation"]["state"] == "running"
    mcp.kill()
    tenant.revoke(lease)
    mcp.start(tenant.env if request.param == "same-run" else cluster.cli_env(tenant.new_run().token))
    return key


def test_list_mine_shows_the_current_state(mcp, interrupted):
    [entry] = mcp.call("list_mine")["not_over"]
    assert (entry["key"], entry["standing"]["heard"]["operation"]["state"]) == (interrupted, "unknown")


def test_list_mine_omits_an_operation_that_ended_elsewhere(mcp, tenant):
    operation = claim(mcp)["operation"]
    tenant.admin.call("POST", f"/v1/operations/{operation['id']}/cancel", {})
    assert mcp.call("list_mine")["not_over"] == []


@pytest.mark.parametrize("interrupted", ["same-run"], indirect=True)
def test_the_same_run_finishes_an_interrupted_operation(mcp, interrupted):
    assert mcp.call("finish_operation", key=interrupted, end="succeeded")["operation"]["state"] == "succeeded"


@pytest.mark.parametrize("interrupted", ["new-run"], indirect=True)
def test_a_new_run_is_told_to_resolve_an_interrupted_operation(mcp, tenant, interrupted):
    finished = mcp.call("finish_operation", key=interrupted, end="succeeded")
    assert finished["outcome"] == "unknown"
    resolve = ["op", "resolve", finished["operation"]["id"], "succeeded"]
    assert " ".join(resolve) in finished["resolve"]

    tenant.cluster.cli(*resolve, "--evidence", "read it back", token=tenant.orchestrator.token)
    assert [operation["state"] for operation in tenant.operations()] == ["succeeded"]
    assert mcp.call("list_mine")["not_over"] == []


def test_starting_an_interrupted_operation_offers_a_resend(mcp, interrupted):
    started = mcp.call("start_operation", key=interrupted, lease=acquire(mcp)["id"])
    assert started["outcome"] == "unknown", started
    assert started["resend"]["headers"]["Idempotency-Key"] == f'"{interrupted}"'


def test_an_approval_outlives_the_lease(mcp, tenant):
    tenant.put_rules({"scope": RESOURCE, "approval": "per_operation"})
    lease, claimed = acquire(mcp, ttl_ms=1000), claim(mcp)
    key, operation = claimed["key"], claimed["operation"]
    wait_until("the lease has expired", lambda: not tenant.leases())
    approve(tenant, operation)

    late = mcp.call("start_operation", key=key, lease=lease["id"])
    assert "acquire_lease" in late["next"]
    assert late["key"] == key
    assert "headers" not in late

    started = mcp.call("start_operation", key=key, lease=acquire(mcp)["id"])
    assert (started["operation"]["id"], started["operation"]["state"]) == (operation["id"], "running")
    assert started["headers"]["Ringfence-Approval"]


class TestWithTarget:
    @pytest.fixture
    def tenant(self, make_cluster):
        return Tenant(make_cluster(1), "default")

    @pytest.mark.parametrize("quoted", [True, False])
    def test_the_headers_of_start_operation_suffice_for_a_write(self, quoted, mcp, tenant, make_service):
        service, lease = make_service("notification-policy", tenant.cluster), acquire(mcp)
        etag = service.write("PUT", PATH, lease["grant"], COMMAND, {"If-None-Match": "*"}).headers["etag"]
        key = claim(mcp, expected_version=etag if quoted else etag.strip('"'))["key"]

        headers = mcp.call("start_operation", key=key, lease=lease["id"])["headers"]
        assert headers["If-Match"] == etag
        assert HTTP.put(service.url + PATH, headers=headers, json=COMMAND).status_code == 200

    @pytest.mark.parametrize("approval", ["none", "per_operation"])
    def test_a_resend_after_a_crash_returns_the_first_result(self, approval, mcp, tenant, make_service):
        service, lease = make_service("notification-policy", tenant.cluster), acquire(mcp)
        etag = service.write("PUT", PATH, lease["grant"], COMMAND, {"If-None-Match": "*"}).headers["etag"]
        tenant.put_rules({"scope": RESOURCE, "approval": approval})
        claimed = claim(mcp, expected_version=etag)
        if approval != "none":
            approve(tenant, claimed["operation"])
        headers = mcp.call("start_operation", key=claimed["key"], lease=lease["id"])["headers"]
        first = HTTP.put(service.url + PATH, headers=headers, json=COMMAND)
        assert first.status_code == 200, first.text
        mcp.kill()
        tenant.revoke(lease)
        mcp.start(tenant.cluster.cli_env(tenant.new_run().token))

        finished = mcp.call("finish_operation", key=claimed["key"], end="succeeded")
        headers = finished["resend"]["headers"] | {"Ringfence-Grant": acquire(mcp)["grant"]}
        second = HTTP.put(service.url + PATH, headers=headers, json=COMMAND)
        assert second.headers.get("idempotency-replayed") == "true", second.text
        assert second.headers["etag"] == first.headers["etag"]
