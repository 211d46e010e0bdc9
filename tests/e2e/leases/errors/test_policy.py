"""A policy rejection names the rule, and the field or scope that violates it."""

import pytest

REQUESTS = {
    "operations": {"resource": "app/eu", "action": "deploy", "command": {"image": "latest", "cost": 1.5}},
    "leases": {"write_set": [{"scope": "app/eu", "mode": "shared"}], "ttl_ms": 60_000},
}


@pytest.mark.matrix_except("*immutable*")
@pytest.mark.parametrize(
    ("rule", "kind", "named"),
    [
        ({"immutable": ["/image"]}, "operations", "`command.image`"),
        ({"exact": ["/cost"]}, "operations", "`command.cost`"),
        ({"business_key": "required"}, "operations", "`business_key`"),
        ({"max_ttl_ms": 5000}, "leases", "`ttl_ms`"),
        ({"require": ["max_hold_ms"]}, "leases", "`max_hold_ms`"),
        ({"lease": "forbidden"}, "leases", "app/eu"),
        ({"min_segments": 3}, "leases", "app/eu"),
    ],
    ids=str,
)
def test_a_rejection_names_the_rule_and_the_field(rule, kind, named, tenant):
    tenant.put_rules({"scope": "other/**"}, {"scope": "app/**", **rule})
    response = tenant.run.send("POST", f"/v1/{kind}", REQUESTS[kind])
    assert response.is_client_error
    assert "rules[1] (app/**)" in response.json()["detail"]
    assert named in response.json()["detail"]
