"""GraphQL, JSON-RPC and MCP have the operations that the shared vectors list."""

import json
from urllib.parse import parse_qs, urlsplit

import pytest

from ringfence import ConfigurationError
from ringfence.guard import Rejection, Request, Response
from ringfence.guard._common.messages import NamedWrite
from ringfence.guard._route.operations import route_of
from ringfence.guard.graphql import graphql
from ringfence.guard.json_rpc import json_rpc, mcp

from ..support import vectors

OTHERS = {"login": {"unguarded": True}}
TOOLS = {"edit_note": "edit", "get_note": {"read": True}, **OTHERS}
PROTOCOLS = {
    "graphql": graphql({"editNote": "edit", "deleteNote": "delete", "preview": {"read": True}, **OTHERS}),
    "json-rpc": json_rpc(TOOLS),
    "mcp": mcp(TOOLS),
}


def operation_of(operations, body, method="POST", url="/"):
    sent = b"" if body is None else json.dumps(body).encode()
    query = parse_qs(urlsplit(url).query)
    return operations._operation(Request(method, "/", {"content-type": "application/json"}, {}, sent, query))


def outcome_of(case):
    operations = PROTOCOLS[case.get("protocol", "graphql")]
    try:
        found = operation_of(operations, case["body"], case.get("method", "POST"), case.get("url", "/"))
    except Rejection as rejection:
        return {"error": rejection.code}
    if "action" not in found:
        return found

    command = NamedWrite(found["name"], "note/7", found.get("selection")).command(found["command"])
    secret = {"has_credential": True} if found["has_credential"](Response.json({})) else {}
    return {"action": found["action"], "command": command, **secret}


@pytest.mark.parametrize("name", ["graphql-operations", "json-rpc-operations"])
def test_requests_match_the_vectors(name):
    for case in vectors(name):
        assert outcome_of(case) == case["expected"], case["name"]


def test_responses_match_the_vectors():
    call = {"id": "b", "method": "edit_note"}
    for case in vectors("operation-responses"):
        response = Response(200, {"content-type": case["content_type"]}, case["body"].encode())
        failed = PROTOCOLS[case["protocol"]]._failed
        if case["failed"] is None:
            with pytest.raises(ValueError):
                failed(response)
            continue

        write = operation_of(PROTOCOLS["json-rpc"], call)
        assert failed(response) == case["failed"], case
        if "has_credential" in case:
            assert write["has_credential"](response) == case["has_credential"], case
        if "replay" in case:
            assert write["replay"](response).decode() == case["replay"], case


def test_a_resource_comes_from_the_arguments():
    operations = graphql({"edit": {"action": "edit", "resource": lambda args: f"note/{args['id']}"}})
    assert operation_of(operations, {"query": "mutation { edit(id: 7) }"})["resource"] == "note/7"
    with pytest.raises(Rejection, match="name no resource"):
        operation_of(operations, {"query": "mutation { edit }"})


@pytest.mark.parametrize(
    "entry", [{"read": False}, {"action": "a", "read": True}, {"action": "a", "form": 1}]
)
def test_an_ambiguous_entry_is_an_error(entry):
    with pytest.raises(ConfigurationError, match="the operation 'edit'"):
        route_of("shop", *mcp({"edit": entry})._table.writes())
