"""The shipped functions for `read`, and the errors that an MCP client passes on."""

import json
import pickle
from types import SimpleNamespace

import httpx
import pytest

from ringfence import OutgoingRequest, errors
from ringfence._request.mcp_client import failing_one_call
from ringfence.graphql import is_graphql_read
from ringfence.json_rpc import mcp_reads

from .support import URL, vectors


@pytest.mark.parametrize("case", vectors("read-requests"), ids=lambda case: case["name"])
def test_a_request_has_the_kind_that_the_other_clients_find(case):
    test = mcp_reads(["show"]) if case["protocol"] == "mcp" else is_graphql_read
    body = json.dumps(case["body"]).encode() if "body" in case else b""
    request = OutgoingRequest(case.get("method", "POST"), URL, httpx.Headers(case.get("headers")), body)
    assert test(request) is case["is_read"]


class PerRequestError(Exception):
    pass


@pytest.mark.parametrize(
    "name", ["AlreadyWritten", "ApprovalPending", "LeaseLost", "InvalidRequest", "StepError"]
)
def test_an_error_for_an_mcp_client_keeps_its_class_and_can_be_pickled(name, monkeypatch):
    modules = {"mcp.client.streamable_http": SimpleNamespace(PerRequestError=PerRequestError)}
    monkeypatch.setattr("ringfence._request.mcp_client.sys", SimpleNamespace(modules=modules))
    own, request = getattr(errors, name), httpx.Request("POST", URL, headers={"Mcp-Session-Id": "1"})

    with pytest.raises(own) as raised, failing_one_call(request):
        raise own("message", code="code")
    copy = pickle.loads(pickle.dumps(raised.value))
    assert isinstance(raised.value, PerRequestError)
    assert (type(copy), str(copy), copy.code) == (own, "message", "code")
