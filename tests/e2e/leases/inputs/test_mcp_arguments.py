"""Tool arguments in the forms that MCP hosts send."""

import json

import pytest

WRITE_SET = [{"scope": "app/eu", "mode": "exclusive"}]
LEASE = {"write_set": WRITE_SET, "ttl_ms": 45_000}
CHARGE = {"resource": "invoice/a", "action": "charge"}


@pytest.mark.parametrize(
    ("name", "value"), [("write_set", json.dumps(WRITE_SET)), ("ttl_ms", "45000"), ("ttl_ms", 45_000.0)]
)
def test_a_converted_argument_is_accepted(name, value, mcp):
    lease = mcp.call("acquire_lease", **LEASE | {name: value})["lease"]
    assert (lease["write_set"][0]["scope"], lease["ttl_ms"]) == ("app/eu", 45_000)


@pytest.mark.parametrize(
    ("name", "value"), [("write_set", "[{"), ("ttl_ms", "soon"), ("ttl_ms", 45_000.5), ("wait_ms", -1)]
)
def test_a_rejected_argument_is_named(name, value, mcp, tenant):
    assert name in mcp.rejection("acquire_lease", **LEASE | {name: value})
    assert tenant.leases() == []


def test_a_command_as_json_text_is_the_same_operation(mcp, tenant):
    first = mcp.call("claim_operation", slot="first", command={"cents": 250}, **CHARGE)
    second = mcp.call("claim_operation", slot="second", command='{"cents": 250}', **CHARGE)
    assert second["key"] == first["key"]
    assert [operation["command"] for operation in tenant.operations()] == [{"cents": 250}]


def test_a_command_as_invalid_json_text_is_rejected(mcp, tenant):
    assert "command" in mcp.rejection("claim_operation", slot="first", command="{'cents': 250}", **CHARGE)
    assert tenant.operations() == []


def test_text_that_looks_like_json_stays_text(mcp):
    fields = {"command": {"ttl_ms": "5", "tags": "[1]", "mode": "Shared"}, "business_key": "1200"}
    operation = mcp.call("claim_operation", slot="1", **CHARGE, **fields)["operation"]
    assert {name: operation[name] for name in fields} == fields
