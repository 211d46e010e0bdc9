"""GraphQL for a client. Needs the extra `graphql`."""

import json

from graphql import GraphQLError, OperationType, get_operation_ast, parse

from ._request.classify import OutgoingRequest

__all__ = ["is_graphql_read"]


def is_graphql_read(request: OutgoingRequest) -> bool:
    """Return whether a request is a query, a subscription or a batch of those, as `read` of `GuardAuth`."""
    try:
        body = json.loads(request.body)
        return bool(body) and all(map(_is_read, body if isinstance(body, list) else [body]))
    except (ValueError, GraphQLError, RecursionError):
        return False


def _is_read(request: object) -> bool:
    if not (isinstance(request, dict) and isinstance(query := request.get("query"), str)):
        return False
    if not isinstance(name := request.get("operationName"), str | None):
        return False
    operation = get_operation_ast(parse(query, no_location=True), name or None)
    return operation is not None and operation.operation != OperationType.MUTATION
