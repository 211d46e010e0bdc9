"""Grants, claims and statements agree on `deny`, `*` and `when`."""

import itertools
import random

import psycopg
import pytest

from guard.python_sdk.support import temporary_database
from guard.sql.support import claims_of, migrations, value
from harness.api import HTTP

from .tenant import RELEASE, Run, outcome, read_statement

DENY = {"scope": "release/*", "deny": True}
RESOURCES = [
    "/".join(("a", "a", *rest)) for depth in range(4) for rest in itertools.product("ab", repeat=depth)
]


@pytest.fixture(scope="module")
def database(postgres):
    with temporary_database(postgres) as dsn, psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(migrations())
        yield connection


def is_held(database, run, resource, action):
    attempt = {"grant": claims_of(run.lease["grant"]), "resource": resource, "action": action}
    return value(database, "SELECT ringfence.cover(%s)", attempt)["needs_approval"]


def random_rule(rng):
    segments = [rng.choice(names) for names in ("a*", "a*", "ab*", "ab*", "ab*")[: rng.randint(1, 5)]]
    return {
        "scope": "/".join(segments) + rng.choice(["", "/**"]),
        **rng.choice([{}, {}, {"actions": ["write"]}, {"actions": ["delete"]}]),
        **rng.choice([{}, {}, {"when": ["delete"]}, {"when": ["force", "conflict"]}]),
        **rng.choice([{"approval": "none"}, {"deny": True}]),
    }


@pytest.mark.parametrize("policies", [8, pytest.param(150, marks=pytest.mark.long)])
def test_a_guard_holds_exactly_the_writes_whose_claims_are_denied(tenant, database, policies):
    rng, seen = random.Random(1), set()
    for _ in range(policies):
        # The cluster rejects a rule that earlier ones shadow, and such a rule would decide nothing.
        rules = []
        for rule in [random_rule(rng) for _ in range(5)]:
            response = tenant.try_set_rules(*rules, rule)
            assert response.is_success or "is unreachable" in response.text, response.text
            rules += [rule] if response.is_success else []
        run = Run(tenant).acquire("a/a/**")
        for resource, action in itertools.product(RESOURCES, ["write", "delete"]):
            claim = run.try_claim(resource=resource, action=action)
            assert claim.is_success or outcome(claim) == (403, "forbidden")
            assert is_held(database, run, resource, action) == claim.is_error, (rules, resource, action)
            seen.add(claim.is_error)
    assert seen == {False, True}


def try_lease(run, *actions):
    entry = {"scope": RELEASE, "mode": "exclusive", "actions": actions}
    return run.api.send("POST", "/v1/leases", {"write_set": [entry], "ttl_ms": 300_000})


@pytest.mark.parametrize("actions", [["*"], ["Delete"]], ids=["any", "listed"])
def test_when_delete_matches_the_action_in_any_case(tenant, database, actions):
    tenant.set_rules(DENY | {"when": ["delete"], "actions": actions})
    run = Run(tenant)
    run.lease = try_lease(run, "Delete", "deploy").json()
    assert [is_held(database, run, RELEASE, action) for action in ("Delete", "deploy")] == [True, False]


def test_a_condition_does_not_lift_the_lease_limits_of_a_later_rule(tenant):
    conditional = {"scope": "release/**", "when": ["delete"], "approval": "per_operation"}
    tenant.set_rules(conditional, {"scope": "release/*", "max_ttl_ms": 60_000})
    assert outcome(try_lease(Run(tenant), "delete")) == (400, "invalid_field")
    tenant.set_rules(conditional)
    assert try_lease(Run(tenant), "delete").is_success


@pytest.mark.parametrize("state", ["approved", "unknown"])
def test_an_earlier_approval_yields_no_statement_for_a_denied_write(tenant, state):
    run = Run(tenant).acquire()
    operation = run.claim()
    tenant.approve(operation)
    if state == "unknown":
        run.start(operation)
        assert outcome(run.post(operation, "unknown", detail="timed out")) == 200
        assert read_statement(run.api, operation)
    tenant.set_rules(DENY)
    assert not read_statement(run.api, operation)
    assert run.post(operation, "start").is_error


def test_patterns_do_not_outgrow_a_compact_grant(cluster, tenant):
    tenant.set_rules({"scope": "file/*/dev/**", "approval": "none"}, {"scope": "file/**", "deny": True})
    run, names = Run(tenant), ["file/a/prod/0", *(f"file/a/dev/{number}" for number in range(250))]
    body = {"write_set": [{"scope": name, "mode": "exclusive"} for name in names]}
    headers = run.api.headers | {"Prefer": "compact-grant"}
    assert len(HTTP.post(f"{cluster.urls[0]}/v1/leases", headers=headers, json=body).json()["grant"]) < 8000


def test_a_pattern_binds_a_lease_with_many_entries(tenant, database):
    tenant.set_rules({"scope": "*/*/prod", "deny": True})
    run, sites = Run(tenant), [f"{kind}/{number}" for kind in "ab" for number in range(10)]
    write_set = [{"scope": f"{site}/**", "mode": "exclusive"} for site in sites]
    run.lease = run.api.call("POST", "/v1/leases", {"write_set": write_set})
    for site in sites:
        assert is_held(database, run, f"{site}/prod", "write")
        assert not is_held(database, run, f"{site}/dev", "write")


def test_a_policy_that_is_read_and_put_back_keeps_its_rules(cluster, tenant, tmp_path):
    rules = [DENY | {"when": ["delete"]}, {"scope": "file/*/prod/**", "approval_after": 0}]
    tenant.set_rules(*rules)
    file, token = tmp_path / "policy.json", tenant.admin.token
    file.write_text(cluster.cli("policy", "show", "--output", "json", token=token).stdout)
    cluster.cli("policy", "put", file, "--if-match", "2", token=token)
    stored = tenant.admin.call("GET", "/v1/policies")["rules"]
    assert [kept | rule for kept, rule in zip(stored, rules, strict=True)] == stored
