"""A call that the MCP server cannot parse still gets a response."""

import json

import pytest

from .test_limits import TOO_DEEP, nested

CHARGE = {"slot": "one", "resource": "invoice/a", "action": "charge"}


@pytest.fixture(autouse=True)
def short_timeout(monkeypatch):
    monkeypatch.setattr("leases.holders.mcp_host.RESPONSE_TIMEOUT_S", 15)


def test_a_call_beyond_the_recursion_limit_is_rejected(mcp):
    assert TOO_DEEP.search(mcp.rejection("claim_operation", command=json.loads(nested(200)), **CHARGE))
    assert mcp.call("list_mine")["not_over"] == []


def test_a_call_with_a_truncated_surrogate_pair_is_rejected(mcp):
    mcp.rejection("claim_operation", command={"title": "done \ud83d"}, **CHARGE)
    assert mcp.call("list_mine")["not_over"] == []
