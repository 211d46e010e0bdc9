"""A short seeded Schemathesis run. Each route is called with a role that may use it."""

import gc
import json
import re
import sys

import pytest

# Streams never end, and a node would connect to the generated address of a new member.
SKIPPED = {"GET /v1/watch", "GET /v1/fences", "GET /v1/revocations", "POST /v1/cluster/members"}
# Rules that the schema leaves to the descriptions. Any other 400 is a mismatch.
UNSTATED = re.compile(
    "invalid cursor|use `\\*` alone|`evidence` cannot be empty"
    "|choose a tenant role|`tenant` is required when|listed twice|name a single action"
    "|cannot be combined|overlaps|(256|512) bytes|one to three of|either `person` or `tokens`"
    "|segment \\d+ is empty|the (job|step) has no name|a step has a key of its own"
    "|describe what you have checked|expected JSON text|returns its own result|a further action cannot be"
    # A count includes the listed calls, and a summary is bound as it is spelled, so `1.0` is not `1`.
    "|from [1-9]\\d* to 4294967295|floating point.*copy the `summary`"
    # OpenAPI cannot state which query parameters belong together.
    "|pass `run`, `lease`, or `resource` with `at`"
    # Rules between the fields of a freeze, and of a policy.
    "|names the freezes to lift"
    "|retention class .* is not defined|cannot be approved|would lift the limit|to a later rule"
    # JSON Schema cannot exclude the timestamps before 1970.
    '|^(?=.*"field":"[^"]*[._]at").*number too small'
)


def mismatches(operation, url, headers, examples):
    # Every worker collects this module, but only the child process needs these slow imports.
    from hypothesis import HealthCheck, Phase, given, seed, settings
    from schemathesis.checks import not_a_server_error
    from schemathesis.specs.openapi.checks import (
        content_type_conformance,
        response_schema_conformance,
        status_code_conformance,
    )

    checks = [
        not_a_server_error,
        status_code_conformance,
        content_type_conformance,
        response_schema_conformance,
    ]
    found = set()

    @seed(1)
    @settings(
        max_examples=examples,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(operation.as_strategy())
    def call(case):
        # This route has no asynchronous form, so a conflict would block the test.
        if operation.label == "POST /v1/assignments":
            case.body.pop("wait_ms", None)
        response = case.call(base_url=url, headers=headers | {"Prefer": "respond-async"}, timeout=60)
        try:
            case.validate_response(response, checks=checks)
        except BaseExceptionGroup as failures:
            found.update(str(failure)[:300] for failure in failures.exceptions)
        if response.status_code == 400 and not UNSTATED.search(response.text):
            found.add(f"{response.json().get('field')}: {response.json()['detail']}")
        if response.status_code == 403 and "role" in response.text:
            found.add(response.json()["detail"])

    call()
    return found


@pytest.mark.matrix
@pytest.mark.parametrize("examples", [2, pytest.param(12, marks=pytest.mark.long)])
def test_the_document_matches_the_server(make_cluster, spawn, examples):
    cluster = make_cluster(1)
    url, callers = cluster.urls[0], {"run": cluster.run(), "operator": cluster.operator}
    callers |= {
        role: cluster.role(role)
        for role in ("admin", "orchestrator", "approver", "auditor", "target", "gateway")
    }
    # Give the lists something to return.
    callers["run"].acquire("release/prod")
    callers["run"].call(
        "POST", "/v1/operations", {"resource": "release/prod", "action": "deploy", "command": 1}
    )
    # Hypothesis draws constants from every imported module, so only a separate process repeats a seed.
    headers = json.dumps({role: api.headers for role, api in callers.items()})
    process = spawn(
        sys.executable, __file__, url, headers, examples, env={"PYTHONHASHSEED": "0"}, cwd=cluster.directory
    )
    assert process.wait(280) == 0, process.stderr


def check_routes(url, callers, examples):
    import schemathesis

    results = {}
    for parsed in schemathesis.openapi.from_url(f"{url}/openapi.json").get_all_operations():
        operation = parsed.ok()
        if operation.label not in SKIPPED:
            role = next(role for role in callers if role in operation.definition.raw.get("x-roles", callers))
            results[operation.label] = mismatches(operation, url, callers[role], examples)
    assert len(results) > 50
    failures = [f"{label}: {text}" for label, found in results.items() for text in sorted(found)]
    assert not failures, "\n".join(failures)


if __name__ == "__main__":
    gc.set_threshold(100_000)
    check_routes(sys.argv[1], json.loads(sys.argv[2]), int(sys.argv[3]))
