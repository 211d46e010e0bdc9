"""The operations of a GraphQL server, for `endpoint`. This needs `graphql-core`."""

import json
import re
from collections.abc import Mapping
from typing import Any

from graphql import OperationType

from ._common.messages import Request, Response
from ._common.rejection import Json, Rejection
from ._protocols.envelopes import invalid, operation_of_body, require_members, wrong_method
from ._protocols.graphql_documents import Mutation, parse
from ._route.operations import READ, UNGUARDED, Operations, OperationTable, Table, write_of
from ._route.reads import values_of

__all__ = ["graphql"]

_MEMBERS = ("query", "variables", "operationName", "extensions")
# Some servers prefer these parameters to the body.
_PARAMETER = re.compile(rf"[\[\]]*({'|'.join(_MEMBERS)}|id|documentId|doc_id|queryId)($|[\[\]])")


def graphql(mutations: Table) -> Operations:
    """Make every query a read, and refuse the mutations that are not listed. A response with `errors` fails.

    An agent cannot send several mutations at once, a mutation by GET or in a batch, a persisted query or an
    upload.

    Args:
        mutations: For the name of each root field, its action, `{"read": True}`, `{"unguarded": True}`, or a
            write's `action`, `resource` and options. `resource` can be a function of the arguments.
    """
    table = OperationTable(mutations, "mutation")

    def operation(request: Request) -> Mapping[str, Any]:
        if request.method in ("GET", "HEAD"):
            return _operation_of(_parameters(request), table, request.method)
        if request.method != "POST":
            raise wrong_method(request.method)
        if names := [name for name in request.query if _PARAMETER.match(name)]:
            detail = f"the URL of a POST has the parameter {names[0][:100]!r}; send the query in the body"
            raise Rejection("unknown_field", detail, field=names[0][:100])
        return operation_of_body(request.json(), lambda message: _operation_of(message, table, "POST"))

    operations = Operations(operation, _has_errors)
    operations._table = table
    return operations


def _parameters(request: Request) -> Json:
    require_members(request.query, _MEMBERS)
    values = {name: values_of(request.query, name) for name in request.query}
    if request.body or any(len(each) != 1 for each in values.values()):
        raise invalid(f"a {request.method} has a body or repeats a parameter; send each once, in the URL")

    # A GET can only read, so its variables do not matter.
    message = {name: each[0] for name, each in values.items() if name != "variables"}
    try:
        return message | {"extensions": json.loads(message.get("extensions", "null"))}
    except (ValueError, RecursionError):
        raise invalid("`extensions` is not valid JSON; correct or remove it", "extensions") from None


def _operation_of(message: Any, table: OperationTable, method: str) -> Mapping[str, Any]:
    query, name, variables = _members_of(message)
    document, operation = parse(query, name)
    if operation.operation != OperationType.MUTATION:
        return READ
    if method != "POST":
        raise wrong_method(method)

    try:
        mutation = Mutation(document, operation, variables)
    except (ValueError, RecursionError):
        raise invalid("a value is too long or too deeply nested; send a simpler one", "query") from None
    if (entry := table.entry(mutation.name)) in (READ, UNGUARDED):
        return entry
    return write_of(
        entry,
        mutation.arguments,
        selection=mutation.selection,
        has_credential=lambda _: mutation.selects_credential,
    )


def _members_of(message: Any) -> tuple[str, str | None, Json]:
    if not isinstance(message, dict):
        raise invalid("the body is not a JSON object; send one with `query`")
    require_members(message, _MEMBERS)

    query, variables, name, extensions = map(message.get, _MEMBERS)
    if not (isinstance(variables, dict | None) and isinstance(extensions, dict | None)):
        raise invalid("`variables` or `extensions` is not an object; send one, or omit it")
    require_members(extensions or (), ["clientLibrary"])
    if not (isinstance(query, str) and isinstance(name, str | None)):
        raise invalid("`query` or `operationName` is not a string; send the whole query as text", "query")
    return query, name, variables or {}


def _has_errors(response: Response) -> bool:
    if not isinstance(result := json.loads(response.body), dict):
        raise TypeError("the body is not a JSON object")
    return isinstance(result.get("errors"), list) and bool(result["errors"])
