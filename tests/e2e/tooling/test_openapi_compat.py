"""The HTTP API stays compatible with the previous release. Injected changes test the comparison itself."""

import json
from fnmatch import fnmatchcase

import pytest

from compat.releases import PREVIOUS
from harness.api import HTTP
from harness.selection import first_in_ci

from .openapi_compat import breaking_changes

# Old clients tolerate unknown event types and causes. New error codes are checked per route instead.
EXTENSIBLE = {"WatchEvent", "ErrorCode", "WaitCauseKind"}

# Reported changes that break no supported client, as {glob pattern: reason}.
ACCEPTED: dict[str, str] = {}


def baseline():
    return PREVIOUS.read_json("openapi.json")


def test_a_running_node_is_compatible_with_the_previous_release(make_cluster):
    current = make_cluster(1).leader().get("/openapi.json").raise_for_status().json()
    changes = breaking_changes(baseline(), current, EXTENSIBLE)
    unexpected = [change for change in changes if not any(fnmatchcase(change, glob) for glob in ACCEPTED)]
    assert not unexpected, "\n".join(unexpected)
    assert [glob for glob in ACCEPTED if not any(fnmatchcase(change, glob) for change in changes)] == []


def test_policies_that_use_no_new_option_have_no_new_field(make_cluster):
    admin = make_cluster(1).role("admin")
    body = {"rules": [{"scope": "release/**", "approval": "per_operation"}]}
    put = HTTP.put(f"{admin.urls[0]}/v1/policies", headers=admin.headers | {"If-Match": '"0"'}, json=body)
    known = baseline()["components"]["schemas"]["PolicyRule"]["properties"]
    for policies in (put.raise_for_status().json(), admin.call("GET", "/v1/policies")):
        assert policies["rules"][0].keys() <= known.keys()


REMOVE = "<remove>"
LIST = "paths /v1/leases get"
ACQUIRE = "paths /v1/leases post"
SCHEMAS = "components schemas"
REQUEST = f"{SCHEMAS} AcquireLease"
RESPONSE = f"{SCHEMAS} Lease"
NEW_VARIANT = {"type": "object", "properties": {"type": {"type": "string", "enum": ["new"]}}}


def changes_after(path, value):
    """Set the value at a space-separated path of the baseline and compare. The key `+` appends to a list."""
    target = document = baseline()
    *parents, last = path.split()
    for key in parents:
        target = target[int(key) if isinstance(target, list) else key]
    if last == "+":
        target.append(value)
    elif value == REMOVE:
        del target[int(last) if isinstance(target, list) else last]
    else:
        target[last] = value
    assert document != baseline()
    return breaking_changes(baseline(), document, EXTENSIBLE)


@pytest.mark.parametrize(
    ("path", "value", "expected"),
    first_in_ci(
        ("paths /v1/plan", REMOVE, "POST /v1/plan: route removed"),
        (LIST, REMOVE, "GET /v1/leases: route removed"),
        (f"{LIST} operationId", "new", "operationId changed"),
        (f"{LIST} x-roles 0", REMOVE, "role admin removed"),
        ("paths /healthz get security", [{"bearer": []}], "authentication changed"),
        ("components securitySchemes bearer scheme", "basic", "security scheme bearer: changed"),
        (f"{LIST} parameters 0", REMOVE, "query run: removed"),
        (f"{LIST} parameters 0 required", True, "query run: now required"),
        (f"{LIST} parameters 0 explode", False, "query run: serialisation changed"),
        (f"{LIST} parameters +", {"in": "header", "name": "new", "required": True}, "new: now required"),
        (f"{LIST} parameters 3 schema maximum", 999, "query limit: maximum changed"),
        (f"{LIST} requestBody", {"required": True}, "body: now required"),
        (f"{ACQUIRE} requestBody content application/json", REMOVE, "body application/json: removed"),
        (f"{ACQUIRE} responses 202", REMOVE, "202: removed"),
        (f"{ACQUIRE} responses 204", {}, "new status 204"),
        (f"{ACQUIRE} responses 201 headers x-request-id", REMOVE, "x-request-id: removed"),
        (f"{ACQUIRE} responses 410 x-errors 0", REMOVE, "error lease_ended: removed"),
        (f"{ACQUIRE} responses 410 x-errors +", "new", "error new: unknown to old clients"),
        (f"{REQUEST} properties wait_ms", REMOVE, ".wait_ms: removed"),
        (f"{REQUEST} required +", "ttl_ms", ".ttl_ms: now required"),
        (f"{REQUEST} properties ttl_ms minimum", 1001, ".ttl_ms: minimum changed"),
        (f"{REQUEST} properties ttl_ms multipleOf", 10, ".ttl_ms: multipleOf changed"),
        (f"{REQUEST} properties ttl_ms type", "integer", ".ttl_ms: type changed"),
        (f"{REQUEST} properties write_set maxItems", 1, ".write_set: maxItems changed"),
        (f"{SCHEMAS} Mode enum 0", REMOVE, ".write_set items .mode: enum changed"),
        (f"{SCHEMAS} Reason pattern", "^a", ".purpose: pattern changed"),
        (f"{SCHEMAS} JobEntry oneOf 1", REMOVE, ".reads_default_of: removed"),
        (
            f"{SCHEMAS} CreateRun properties labels additionalProperties",
            False,
            "additionalProperties: type changed",
        ),
        (f"{RESPONSE} properties grant", REMOVE, ".grant: removed"),
        (f"{RESPONSE} required 0", REMOVE, ".id: now optional"),
        (f"{RESPONSE} properties ttl_ms type", ["integer", "null"], ".ttl_ms: type changed"),
        (f"{RESPONSE} properties fence oneOf +", {"type": "string"}, ".fence: type changed"),
        (f"{SCHEMAS} Fence maximum", 2**63, ".fence: maximum changed"),
        (f"{SCHEMAS} LeaseState enum +", "new", ".state: enum changed"),
        (f"{SCHEMAS} ErrorCode enum 0", REMOVE, ".error: enum changed"),
        (f"{SCHEMAS} WatchEvent oneOf 0", REMOVE, "GET /v1/watch 200"),
        (f"{SCHEMAS} WatchEvent_granted required 0", REMOVE, ": now optional"),
    ),
)
def test_a_breaking_change_is_reported(path, value, expected):
    changes = changes_after(path, value)
    assert any(expected in change for change in changes), changes


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("paths /v1/new", {"get": {"responses": {"409": {"x-errors": ["new"]}}}}),
        (f"{LIST} x-roles +", "new"),
        (f"{LIST} parameters +", {"in": "query", "name": "new"}),
        (f"{LIST} parameters 3 schema maximum", 1001),
        (f"{LIST} responses 410", {"x-errors": ["lease_ended"]}),
        (f"{REQUEST} description", "Reworded."),
        (f"{REQUEST} properties new", {"type": "string"}),
        (f"{REQUEST} required 0", REMOVE),
        (f"{RESPONSE} properties new", {"type": "string"}),
        (f"{RESPONSE} properties grant", {"oneOf": [{"type": "null"}, {"type": "string"}]}),
        (f"{RESPONSE} required +", "grant"),
        (f"{SCHEMAS} Ending enum +", "new"),
        (f"{SCHEMAS} ErrorCode enum +", "new"),
        (f"{SCHEMAS} WatchEvent oneOf +", NEW_VARIANT),
    ],
)
def test_a_compatible_change_is_allowed(path, value):
    assert changes_after(path, value) == []


def test_a_new_field_in_a_closed_response_object_is_reported():
    changes = changes_after(f"{SCHEMAS} WriteSetEntry properties new", {"type": "string"})
    assert changes
    assert all(change.endswith(".new: added to a closed object") for change in changes)


def test_a_renamed_recursive_schema_is_compatible():
    old = baseline()
    old["components"]["schemas"]["Lease"]["properties"]["parent"] = {"$ref": "#/components/schemas/Lease"}
    new = json.loads(json.dumps(old).replace('"Lease"', '"Renamed"').replace('/Lease"', '/Renamed"'))
    assert breaking_changes(old, new) == []
