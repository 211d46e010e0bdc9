"""The SDK examples respond like the Rust example."""

import pytest

from guard.sql.examples import Example
from guard.sql.support import CREATE, PREVIEW, Releases

from .support import CURRENT

PROBLEM_MEMBERS = (
    "status",
    "error",
    "category",
    "retryable",
    "resolver",
    "expected_etag",
    "current_etag",
    "current_fence",
)


@pytest.fixture
def rust(cluster, tmp_path, dsn):
    with Example("rust", tmp_path, dsn, cluster.urls) as example:
        yield Releases(example.url)


def comparable(response):
    """Return the parts of a response that a client acts on."""

    def members(problem):
        return {member: problem.get(member) for member in PROBLEM_MEMBERS}

    body = response.json() if response.is_success else members(response.json())
    if body.get("refused"):
        body["refused"] = members(body["refused"])
    headers = ("content-type", "etag", "ringfence-version", "ringfence-outcome", "idempotency-replayed")
    return response.status_code, [response.headers.get(header) for header in headers], body


@pytest.mark.matrix
def test_example_responds_like_the_rust_example(releases, rust, run, name):
    older = run.acquire(f"release/{name}")
    run.call("DELETE", f"/v1/leases/{older['id']}")
    grant = run.acquire(f"release/{name}")["grant"]
    requests = [
        (412, {"If-Match": 'W/"1"'}),
        (200, CREATE | {"Idempotency-Key": name}),
        (200, CREATE | {"Idempotency-Key": name}),
        (412, CREATE),
        (428, {}),
        (428, {"If-Match": "*"}),
        (400, {"If-Match": "1"}),
        (412, {"If-Match": '"7"'}),
        (412, {"If-Match": '"01"'}),
        (412, {"If-Match": f'"{"9" * 30}"'}),
        (412, CURRENT | CREATE),
        (412, CURRENT | {"If-None-Match": 'W/"1"'}),
        (400, CURRENT | {"Idempotency-Key": None}),
        (400, CURRENT | {"Ringfence-Preview": "yes"}),
        (400, CURRENT | {"Ringfence-Preview": ""}),
        (428, CURRENT | {"Ringfence-Grant": None}),
        (401, CURRENT | {"Ringfence-Grant": "invalid"}),
        (409, CURRENT | {"Ringfence-Grant": older["grant"]}),
        (403, CURRENT | {"Ringfence-Grant": run.acquire(f"other/{name}")["grant"]}),
        (409, CURRENT | {"Ringfence-Approval": grant}),
        (200, {"If-Match": '"7", "1"', "Ringfence-Preview": "false", "Idempotency-Key": f"{name}-2"}),
        (200, {"If-Match": 'W/"2"', "Ringfence-If-Version": "2"}),
    ]
    for status, headers in requests:
        for sent in (PREVIEW | headers, headers):
            expected = rust.put(name, grant, sent)
            assert comparable(releases.put(name, grant, sent)) == comparable(expected), sent
        assert expected.status_code == status, headers
