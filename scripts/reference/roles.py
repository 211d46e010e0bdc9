"""The role reference, from a node's OpenAPI document, the route table and doc comments."""

import re
from collections import defaultdict
from collections.abc import Iterator

from harness.api import HTTP

from . import rust
from .markdown import code_list, table

INTRODUCTION = """\
# Roles

Every credential has one role. The operator token is in `auth.operator_token_file`, creating a run returns its
credential, and [`ringfence token create`](cli.md#ringfence-token-create) issues the others. A request with
the wrong role gets `403 forbidden`."""


def render(url: str) -> Iterator[str]:
    source = rust.read("crates/protocol/src/**/*.rs")
    # `TokenRole` lists every role, but only `Role` describes the older ones.
    roles = {
        name: summary for enum in ("TokenRole", "Role") for name, _, summary in rust.members(source, enum)
    }
    rows = [(f"`{name.lower()}`", summary) for name, summary in roles.items()]
    yield INTRODUCTION
    yield table(["Role", "Purpose"], [*rows, ("`run`", "Acts for one run, within its `allow` list.")])

    routes = rust.read("src/http/routes.rs").replace("{*", "{").replace('read("', '("GET", "')
    permissions = {
        name: summary
        for name, _, summary in rust.members(rust.read("crates/core/src/permission.rs"), "Permission")
    }
    protected, public = defaultdict(list), []
    for path, methods in HTTP.get(f"{url}/openapi.json").raise_for_status().json()["paths"].items():
        for method, operation in methods.items():
            endpoint = f"{method.upper()} {path}"
            if "x-roles" in operation:
                name = rust.capture(rf'"{method.upper()}", "{re.escape(path)}", Permission::(\w+)', routes)
                protected[permissions[name], code_list(operation["x-roles"])].append(f"`{endpoint}`")
            else:
                public.append(endpoint)
    yield "## Permissions"
    yield table(
        ["Permission", "Roles", "Endpoints"],
        ([*key, "<br>".join(endpoints)] for key, endpoints in sorted(protected.items())),
    )
    yield "Only an `admin` can acquire a [lease](../concepts/leases.md) with `break_glass`."
    yield "## Public endpoints"
    yield f"These need no credential: {code_list(public)}."
    yield "If `metrics.require_token` is set, `/metrics` needs the operator token."
