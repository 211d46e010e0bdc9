"""The writes in GitHub's OpenAPI documents and GraphQL schema."""

import json
import re
import tomllib

import graphql

from gateway.presets.github_graphql import schema
from gateway.presets.github_stripe_support import installed
from harness import REPOSITORY

from .table import Request, assert_table, columns, explain

SOURCE = REPOSITORY / "crates/gateway/src"
ROWS = tomllib.loads((SOURCE / "protocols/github/effects.toml").read_text())["effects"]
PRODUCTS = ("api.github.com", "ghec", "ghes-3.19")
JSON = {"content-type": "application/json"}
# The gateway rejects a request that lacks the name of its ref.
REFS = {"ref": "refs/heads/REF", "base": "BASE", "new_name": "NEW"}


def value_of(parameter):
    name = parameter[1]
    return "1" if name.endswith(("_id", "_number")) else "heads/REF" if name == "ref" else name.upper()


def rest_writes():
    for product in PRODUCTS:
        file = installed("github", f"node_modules/@octokit/openapi/generated/{product}.json")
        for template, operations in json.loads(file.read_bytes())["paths"].items():
            for method in operations.keys() & {"post", "put", "patch", "delete"}:
                yield method.upper(), re.sub(r"{([\w-]+)}", value_of, template)


def input_with_every_effect():
    fields = {}
    for pointer in (pointer for row in ROWS for pointer in row.get("if_set", [])):
        name, _, child = pointer[1:].partition("/")
        fields[name] = fields.get(name, {}) | {child: "VALUE"} if child else "VALUE"
    return fields


def mutation(name, fields):
    kind = graphql.get_named_type(schema().mutation_type.fields[name].args["input"].type)
    query = f"mutation($input: {kind}!) {{ {name}(input: $input) {{ clientMutationId }} }}"
    variables = {"input": {key: value for key, value in fields.items() if key in kind.fields}}
    return Request("POST", "/graphql", json.dumps({"query": query, "variables": variables}), JSON)


def test_every_write_is_in_the_table(binaries, tmp_path):
    """The table has the widest targets, before the gateway looks anything up."""
    calls = set(rest_writes())

    def plans(fields):
        body = json.dumps(fields | REFS | {"branch": None})
        requests = {f"{path} {method}": Request(method, path, body, JSON) for method, path in calls}
        requests |= {f"mutation {name}": mutation(name, fields) for name in schema().mutation_type.fields}
        return explain(binaries, tmp_path, "github", requests)

    plain, full = plans({}), plans(input_with_every_effect())
    wider = [name for name in plain if columns(plain[name]) != columns(full[name])]
    assert_table("github", plain | {f"{name} with parameters": full[name] for name in wider})


def test_the_effects_list_exactly_the_mutations_of_the_schema():
    requests = (request.split() for row in ROWS for request in row["requests"])
    listed = {name for kind, *names in requests if kind == "mutation" for name in names}
    assert listed == set(schema().mutation_type.fields)


def test_the_lookup_query_is_valid():
    query = graphql.parse((SOURCE / "protocols/github/model/review.graphql").read_text())
    assert graphql.validate(schema(), query) == []
