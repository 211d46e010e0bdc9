"""GitHub's OpenAPI document, which `scripts/setup github` installs."""

import json
from functools import cache
from typing import Any

import jsonschema  # type: ignore[import-untyped]

from .github_stripe_support import installed

DOCUMENT = "node_modules/@octokit/openapi/generated/ghes-3.19.json"
EMPTY = {"string": "", "integer": 0, "number": 0, "boolean": False, "array": []}


def to_json_schema(schema: dict[str, Any]) -> dict[str, Any]:
    """Convert OpenAPI 3.0's `nullable`, and relax `oneOf`, whose alternatives overlap in the document."""
    if "oneOf" in schema:
        schema["anyOf"] = schema.pop("oneOf")
    if schema.get("nullable") is True and "allOf" in schema:
        schema["anyOf"] = [{"type": "null"}, {"allOf": schema.pop("allOf")}]
    if schema.get("nullable") is True and "type" in schema:
        schema["type"] = [schema["type"], "null"]
    return schema


@cache
def document() -> Any:
    return json.loads(installed("github", DOCUMENT).read_bytes(), object_hook=to_json_schema)


def resolve(node: Any) -> Any:
    if "$ref" not in node:
        return node
    _, _, section, name = node["$ref"].split("/")
    return resolve(document()["components"][section][name])


def operation(method: str, template: str) -> Any:
    found = document()["paths"].get(template, {}).get(method.lower())
    assert found, f"GitHub has no route {method} {template}"
    return found


def complete(schema_name: str, **fields: Any) -> dict[str, Any]:
    """Return the fields, plus an empty value for each other one that the schema requires."""
    return {**_empty(document()["components"]["schemas"][schema_name]), **fields}


def _empty(schema: Any) -> Any:
    schema = resolve(schema)
    if schema.get("nullable"):
        return None
    if schema["type"] == "object":
        return {name: _empty(schema["properties"][name]) for name in schema.get("required", [])}
    return schema["enum"][0] if "enum" in schema else EMPTY[schema["type"]]


def _validate(message: Any, body: Any) -> None:
    schema = resolve(message)["content"]["application/json"]["schema"]
    jsonschema.Draft4Validator({"allOf": [schema], "components": document()["components"]}).validate(body)


def check_request(method: str, template: str, body: Any) -> None:
    if body is not None:
        _validate(operation(method, template)["requestBody"], body)


def check_response(method: str, template: str, status: int, body: Any) -> None:
    responses = operation(method, template)["responses"]
    assert str(status) in responses, f"{method} {template} does not return {status}"
    if "content" in resolve(responses[str(status)]):
        _validate(responses[str(status)], body)
