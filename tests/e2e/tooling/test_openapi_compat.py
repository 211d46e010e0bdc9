"""The HTTP API stays compatible with each release. Injected changes test the comparison itself."""

import json
from fnmatch import fnmatchcase
from functools import reduce
from pathlib import Path

import pytest

from compat.releases import RELEASES
from harness.api import HTTP
from harness.selection import first_in_ci, in_ci

from .openapi_compat import breaking_changes

# Old clients tolerate unknown event types. New error codes are checked per route instead.
EXTENSIBLE = {"WatchEvent", "ErrorCode"}

# Reported changes that cannot reach a client of 0.1.0, as {glob pattern: reason}.
ACCEPTED_0_1_0 = {
    "* /v1/policies 200 * .operation_retention_days: added to a closed object": "Sent only if it is set.",
    "* /v1/policies 200 * .approve_within_ms: maximum changed*": "Old clients decode any 64-bit integer.",
    "POST /v1/[lo][ep]*s 409*approval_pending*": "Only for a run that a policy holds for admission.",
    "GET /v1/policies 200 application/json .rules items .statement: added to a closed object": (
        "Sent only to a tenant that set the option. Hiding it would let an old client silently remove it."
    ),
    "PUT /v1/policies 200 application/json .rules items .statement: added to a closed object": (
        "The response repeats the request's rules, and omits the field unless the request set it."
    ),
}
ACCEPTED_0_1_2 = {
    f"* /v1/policies 200 * .rules items .{change}": (
        "Sent only to a tenant that uses it. Hiding it would let an old client remove a restriction."
    )
    for change in ("approval_after: added*", "deny: added*", "when: added*")
} | {"* /v1/policies * .rules items .scope: pattern changed*": "It also permits `*`, for those who use it."}
ACCEPTED_0_1_3 = {
    "* /v1/policies 200 * .when items: enum changed * 'conflict', 'discard']": "Sent only if it is used."
}
# These hold for every release up to 0.1.8.
ACCEPTED_0_1_8 = {
    f"POST /v1/{path} body application/json: {keyword} changed from None to *": (
        "It concerns only an empty write set, which every release has rejected."
    )
    for path in ("leases", "assignments")
    for keyword in ("if", "then")
} | {"POST /v1/assignments*: new status 202": "Sent only to a client that asks with `Prefer: batch-poll`."}
ACCEPTED = {
    "0.1.0": ACCEPTED_0_1_0 | ACCEPTED_0_1_2,
    "0.1.1": ACCEPTED_0_1_2,
    "0.1.2": ACCEPTED_0_1_2,
    "0.1.3": ACCEPTED_0_1_3,
}


def baseline():
    return RELEASES[0].read_json("openapi.json")


def corrected_baseline():
    """Add the rules that 0.1.0 enforced but did not describe. Describing them rejects no further request."""
    document = baseline()
    corrections = json.loads(Path(__file__).with_name("openapi_corrections.json").read_bytes())
    for path, keywords in corrections["schemas"].items():
        reduce(dict.get, path.split(), document["components"]["schemas"]).update(keywords)
    for operation in (operation for item in document["paths"].values() for operation in item.values()):
        for parameter in operation["parameters"]:
            parameter["schema"] |= corrections["parameters"].get(parameter["name"], {})
            if (operation["operationId"], parameter["name"]) == ("create_operation", "Idempotency-Key"):
                parameter["required"] = True
        for media in operation.get("requestBody", {}).get("content", {}).values():
            if "oneOf" in media["schema"]:
                media["schema"]["oneOf"].remove({"type": "null"})
    return document


def with_later_rules(document):
    """Add the rules that releases up to 0.1.8 enforced but did not describe."""
    schemas = document["components"]["schemas"]
    schemas["ApprovalId"]["pattern"] = "^apr_[0-7][0-9A-HJKMNP-TV-Z]{25}$"
    if continuation := schemas.get("ContinueAssignment"):
        continuation["properties"]["wait_ms"] |= {"minimum": 0, "maximum": 300_000}
    if write := schemas.get("SendWrite"):
        target = r'^[ -"$-9;->@-~]*://[ -"$-.0->A-~]*(/[ -"$->@-~]*)?$'
        write["properties"]["target"] |= {"pattern": target, "maxLength": 2048}
    for name, field in (("BeginStep", "reads"), ("WriteRoute", "headers"), ("WriteRoute", "withheld")):
        if pairs := schemas.get(name, {}).get("properties", {}).get(field):
            pairs["items"] |= {"minItems": 2, "maxItems": 2}
    if resolve := document["paths"].get("/v1/assignments/{assignment}/resolve"):
        [key] = (each for each in resolve["post"]["parameters"] if each["name"] == "Idempotency-Key")
        key["required"] = True
    return document


@pytest.mark.parametrize("release", in_ci(RELEASES, RELEASES[0], RELEASES[-1]), ids=str)
def test_a_running_node_is_compatible_with_the_release(make_cluster, release):
    current = make_cluster(1).leader().get("/openapi.json").raise_for_status().json()
    old = corrected_baseline() if release.version == "0.1.0" else release.read_json("openapi.json")
    old = with_later_rules(old)
    changes, accepted = breaking_changes(old, current, EXTENSIBLE), ACCEPTED.get(release.version, {})
    accepted = accepted | ACCEPTED_0_1_8
    unexpected = [change for change in changes if not any(fnmatchcase(change, glob) for glob in accepted)]
    assert not unexpected, "\n".join(unexpected)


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
        (f"{REQUEST} properties ttl_ms minimum", 1, ".ttl_ms: minimum changed"),
        (f"{REQUEST} properties ttl_ms multipleOf", 10, ".ttl_ms: multipleOf changed"),
        (f"{REQUEST} properties ttl_ms type", "integer", ".ttl_ms: type changed"),
        (f"{REQUEST} properties write_set maxItems", 1, ".write_set: maxItems changed"),
        (f"{SCHEMAS} Mode enum 0", REMOVE, ".write_set items .mode: enum changed"),
        (f"{SCHEMAS} Reason pattern", "^a", ".purpose: pattern changed"),
        (f"{SCHEMAS} JobEntry oneOf 1", REMOVE, ".reads_default_of: removed"),
        (f"{SCHEMAS} DefaultsRead additionalProperties", False, "additionalProperties: type changed"),
        (f"{RESPONSE} properties grant", REMOVE, ".grant: removed"),
        (f"{RESPONSE} required 0", REMOVE, ".id: now optional"),
        (f"{RESPONSE} properties ttl_ms type", ["integer", "null"], ".ttl_ms: type changed"),
        (f"{RESPONSE} properties fence oneOf +", {"type": "string"}, ".fence: type changed"),
        (f"{SCHEMAS} Fence maximum", 2**63, ".fence: maximum changed"),
        (f"{SCHEMAS} LeaseState enum +", "new", ".state: enum changed"),
        (f"{SCHEMAS} ErrorCode enum 0", REMOVE, ".error: enum changed"),
        (f"{SCHEMAS} Happening oneOf 0", REMOVE, "GET /v1/watch 200"),
        (f"{SCHEMAS} Happening oneOf 0 required 0", REMOVE, ".lease: now optional"),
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
        (f"{SCHEMAS} Happening oneOf +", NEW_VARIANT),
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
