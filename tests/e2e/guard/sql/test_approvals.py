"""The `releases` examples enforce approval claims and follow the fences stream."""

from contextlib import closing
from urllib.parse import urlsplit

import pytest

from harness import Api, Proxy

from .support import COMMAND, CREATE, PREVIEW, error_of, set_rules


def create_operation(run, name, **fields):
    body = {"resource": f"release/{name}", "action": "deploy", "command": COMMAND, **fields}
    return run.call("POST", "/v1/operations", body, name)


def statement_headers(run, operation, name):
    run.start(operation)
    statement = run.call("GET", f"/v1/approvals/{operation['approval']}")["statement"]
    return {"Idempotency-Key": name, "Ringfence-Approval": statement}


def approve(cluster, run, name):
    """Return the path of an approved operation, and the grant and headers for its write."""
    set_rules(cluster, {"scope": f"release/{name}", "approval": "per_operation"})
    operation = create_operation(run, name)
    decision = {"fingerprint": operation["fingerprint"]}
    cluster.role("approver").call("POST", f"/v1/approvals/{operation['approval']}/approve", decision)
    grant = run.acquire(f"release/{name}")["grant"]
    return f"/v1/operations/{operation['id']}", grant, CREATE | statement_headers(run, operation, name)


def test_python_example_catches_up_after_a_lost_connection(cluster, start_releases, dsn, run, name, cleanup):
    proxy = cleanup.enter_context(closing(Proxy(urlsplit(cluster.urls[0]).port)))
    releases = start_releases("fastapi", dsn, follow=f"http://{proxy.address}")
    operation, grant, headers = approve(cluster, run, name)
    proxy.cut()
    run.call("POST", f"{operation}/complete", {"state": "failed"})
    assert releases.put(name, grant, headers | PREVIEW).json()["refused"] is None
    proxy.heal()
    assert releases.eventual_error(name, grant, headers) == (409, "approval_expired")


@pytest.mark.matrix_except("rust", "fastapi")
def test_statement_of_a_sibling_run_is_rejected(cluster, releases, name):
    resource, orchestrator = f"release/{name}", cluster.role("orchestrator")
    releases.put(name, cluster.run().acquire(resource, "optimistic")["grant"], CREATE).raise_for_status()
    set_rules(cluster, {"scope": resource, "approval": "per_run"})
    runs = [orchestrator.call("POST", "/v1/runs", {"name": "deploy"}) for _ in range(2)]
    owner, sibling = (Api(cluster.urls, each["token"]) for each in runs)
    allowance = {"run": runs[0]["id"], "scopes": [resource], "actions": ["deploy"], "count": 1}
    cluster.role("approver").call("POST", "/v1/approvals", allowance | {"valid_for_ms": 600_000})
    grants = {holder.token: holder.acquire(resource, "optimistic")["grant"] for holder in (sibling, owner)}
    headers = statement_headers(owner, create_operation(owner, name, expected_version="1"), name)
    headers["If-Match"] = '"1"'
    for holder, expected in ((sibling, (409, "approval_mismatch")), (owner, (200, None))):
        assert error_of(releases.put(name, grants[holder.token], headers)) == expected


@pytest.mark.matrix_except("rust")
def test_wide_lease_needs_approval_only_for_the_gated_resource(cluster, releases, run, name):
    eu, us = f"{name}-eu", f"{name}-us"
    gated = (f"release/{eu}", f"release/{us}/canary/**")
    set_rules(cluster, *({"scope": scope, "approval": "per_operation"} for scope in gated))
    for release, expected in ((eu, (409, "approval_required")), (us, (200, None))):
        grant = run.acquire(f"release/{release}/**")["grant"]
        assert error_of(releases.put(release, grant, CREATE)) == expected
