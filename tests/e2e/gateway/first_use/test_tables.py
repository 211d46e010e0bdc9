"""A table leads with what is active, and then with what is newest. JSON keeps the API's order."""

import re
import time

import pytest

from gateway.collisions.runner import succeeded
from leases.holders.fixtures import cluster, tenant

pytestmark = pytest.mark.matrix

__all__ = ["cluster", "tenant"]


def pages(tenant, noun, *options):
    """Return the IDs on each page of a table."""
    found, cursor = [], []
    while cursor or not found:
        table = succeeded(tenant.cli(noun, "list", *options, *cursor, RINGFENCE_TOKEN=tenant.admin.token))
        found.append(re.findall(r"(?m)^[a-z]+_\w{26}(?=  )", table))
        cursor = table.partition("more: ")[2].split()
    return found


def create(api, path, bodies):
    ids = []
    for body in bodies:
        ids.append(api.call("POST", path, body)["id"])
        # IDs of the same millisecond have no order.
        time.sleep(0.002)
    return ids


def test_runs(tenant):
    api = tenant.orchestrator
    [oldest] = [run["id"] for run in api.items("/v1/runs")]
    *ended, active, last = create(api, "/v1/runs", [{"name": "job"}] * 104)
    for run in (*ended, last):
        api.call("POST", f"/v1/runs/{run}/end", {"reason": "done"})
    expected = [active, oldest, last, *reversed(ended)]
    assert pages(tenant, "run") == [expected[:100], expected[100:]]
    assert pages(tenant, "run", "--state", "ended") == [expected[2:102], expected[102:]]
    listed = tenant.cli_json("run", "list", RINGFENCE_TOKEN=api.token)["items"]
    assert [run["id"] for run in listed] == [oldest, *ended[:99]]


def test_leases(tenant):
    bodies = [{"write_set": [{"scope": f"a/{n}", "mode": "exclusive"}], "ttl_ms": 600_000} for n in range(5)]
    a, b, c, d, e = create(tenant.run, "/v1/leases", bodies)
    for lease in (a, c, e):
        tenant.run.call("DELETE", f"/v1/leases/{lease}")
    assert pages(tenant, "lease", "--limit", 1)[:2] == [[d], [b]]
    assert pages(tenant, "lease", "--state", "ended", "--limit", 2) == [[e, c], [a]]


def claims(count):
    return [{"resource": f"a/{number}", "action": "write", "command": {}} for number in range(count)]


def test_operations(tenant):
    a, b, c, d, e = create(tenant.run, "/v1/operations", claims(5))
    for operation in (a, c, e):
        tenant.run.call("POST", f"/v1/operations/{operation}/cancel", {})
    assert pages(tenant, "op", "--limit", 2) == [[d, b], [e, c], [a]]


def test_approvals(tenant):
    tenant.put_rules({"scope": "a/**", "approval": "per_operation"})
    create(tenant.run, "/v1/operations", claims(3))
    assert pages(tenant, "approval") == [[each["approval"] for each in reversed(tenant.operations())]]


def test_tokens(tenant):
    a, b = create(tenant.admin, "/v1/tokens", [{"name": name, "role": "target"} for name in "ab"])
    assert pages(tenant, "token")[0][:2] == [b, a]
