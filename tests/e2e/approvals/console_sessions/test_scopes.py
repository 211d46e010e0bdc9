"""`GET /v1/scopes` agrees with a simple model."""

import random
from collections import Counter

import pytest

from approvals.rules.tenant import Run, Tenant

from .support import enqueue

# Some of these sort before `/` and some after it.
SEGMENTS = ["a", "a-b", "a.b", "a0", "A", "ab", "b", "a+b", "~"]
PREFIXES = ["", "a", "a/", "a-", "a/a", "a/a/", "a/a/*", "a/a/**", "a+b/", "A/", "~/~", "missing/", "/", "é"]


def hold(tenant, scopes):
    write_set = [{"scope": scope, "mode": "optimistic"} for scope in scopes]
    return Run(tenant).api.call("POST", "/v1/leases", {"write_set": write_set, "ttl_ms": 300_000})


def model(held, prefix, contains=None):
    """Return the path, group flag and number of holders of each item."""
    counts = Counter()
    for scope in held:
        if not scope.startswith(prefix) or (contains and contains.lower() not in scope.lower()):
            continue
        child, slash, _ = scope.removeprefix(prefix).partition("/")
        counts[(prefix + child + slash, True) if slash and not contains else (scope, False)] += 1
    return [
        (path, group, min(count, 100) if group else count) for (path, group), count in sorted(counts.items())
    ]


def listing(reader, **parameters):
    return [(item["path"], item["group"], item["held"]) for item in reader.items("/v1/scopes", **parameters)]


@pytest.fixture(scope="module")
def filled(cluster):
    """A reader and its tenant's held scopes, next to released ones and those of other tenants."""
    generator = random.Random(1)

    def scope():
        return "/".join(generator.choices(SEGMENTS, k=generator.randint(2, 4))) + generator.choice(
            ["", "/**"]
        )

    before, tenant, after = sorted((Tenant(cluster) for _ in range(3)), key=lambda each: each.name)
    for neighbour in (before, after):
        hold(neighbour, ["A/A", "a/a/a", "~/~/~"])
    scopes = ["a/a", "a/a", "a/a/**", *(scope() for _ in range(80))]
    leases = [hold(tenant, [each]) for each in scopes]
    for _ in range(15):
        tenant.orchestrator.call("DELETE", f"/v1/leases/{leases.pop()['id']}")
    return tenant.auditor, [entry["scope"] for lease in leases for entry in lease["write_set"]]


@pytest.mark.matrix_except("", "a/")
@pytest.mark.parametrize("prefix", PREFIXES)
def test_scopes_are_rolled_up_below_a_prefix(filled, prefix):
    reader, held = filled
    for limit in (1, 4, 1000):
        assert listing(reader, prefix=prefix, limit=limit) == model(held, prefix)


@pytest.mark.parametrize("contains", ["A.B", "b/a", "+", "**", "missing"])
def test_a_search_is_flat_and_ignores_case(filled, contains):
    reader, held = filled
    for prefix, limit in (("", 7), ("a/", 1)):
        assert listing(reader, prefix=prefix, contains=contains, limit=limit) == model(held, prefix, contains)


def test_a_leaf_lists_its_holders_and_waiters(tenant, other, cleanup):
    lease = Run(tenant).api.acquire("orders/7")
    first, second = enqueue(cleanup, tenant, "orders/7"), enqueue(cleanup, tenant, "orders/7")
    enqueue(cleanup, tenant, "orders/7/**")

    [group] = tenant.approver.items("/v1/scopes")
    leaf, subtree = tenant.approver.items("/v1/scopes", prefix="orders/")

    assert group == {"path": "orders/", "group": True, "held": 1, "waiting": 3, "holders": [], "waiters": []}
    assert [(each["lease"], each["fence"]) for each in leaf["holders"]] == [(lease["id"], lease["fence"])]
    assert [each["lease"] for each in leaf["waiters"]] == [first["id"], second["id"]]
    assert (subtree["path"], subtree["held"], subtree["waiting"]) == ("orders/7/", 0, 1)
    assert other.admin.items("/v1/scopes") == other.admin.items("/v1/scopes", contains="orders") == []


@pytest.mark.matrix
def test_counts_and_holder_lists_are_limited(tenant):
    hold(tenant, [f"many/{number}" for number in range(150)])
    for _ in range(22):
        hold(tenant, ["shared/item"])
    assert listing(tenant.admin) == [("many/", True, 100), ("shared/", True, 22)]
    [leaf] = tenant.admin.items("/v1/scopes", prefix="shared/")
    assert (leaf["held"], len(leaf["holders"])) == (22, 20)


@pytest.mark.matrix
def test_a_search_continues_past_the_scopes_that_one_request_examines(tenant):
    for lease in range(82):
        hold(tenant, [f"bulk/{lease}/{number}" for number in range(256)])
    hold(tenant, ["last/needle"])
    first = tenant.admin.call("GET", "/v1/scopes?contains=needle")
    assert first["items"] == [] and first["next_cursor"]
    assert listing(tenant.admin, contains="needle") == [("last/needle", False, 1)]
