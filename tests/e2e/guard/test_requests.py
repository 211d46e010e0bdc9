"""Previews and malformed requests, on the Rust and Python examples."""

from .support import COMMAND, CREATE, PREVIEW, error_of

CURRENT = {"If-Match": '"1"'}
PROBLEM_MEMBERS = (
    "status",
    "error",
    "retryable",
    "resolver",
    "expected_etag",
    "current_etag",
    "current_fence",
)


def test_preview_changes_nothing(releases, postgres, dsn, run, name):
    grant = run.acquire(f"release/{name}")["grant"]
    headers = CREATE | {"Idempotency-Key": name}
    preview = releases.put(name, grant, headers | PREVIEW)
    assert postgres.sql(dsn, "TABLE releases; TABLE ringfence.operations; TABLE ringfence.marks") == ""
    assert (preview.json()["command"], preview.json()["refused"]) == (COMMAND, None)
    assert releases.put(name, grant, headers).headers["ringfence-outcome"] == "created"
    assert releases.put(name, grant, CURRENT | PREVIEW).json()["version"] == "1"
    assert releases.get(name).headers["etag"] == '"1"'


def test_propose_only_run_can_preview_but_not_write(releases, cluster, name):
    grant = cluster.run(authority="propose").acquire(f"release/{name}", "optimistic")["grant"]
    assert releases.put(name, grant, CREATE | PREVIEW).json()["refused"] is None
    assert error_of(releases.put(name, grant, CREATE)) == (403, "action_not_permitted")
    assert releases.get(name).status_code == 404


def comparable(response):
    """Return the parts of a response that a client acts on."""

    def members(problem):
        return {member: problem.get(member) for member in PROBLEM_MEMBERS}

    body = response.json() if response.is_success else members(response.json())
    if body.get("refused"):
        body["refused"] = members(body["refused"])
    headers = ("content-type", "etag", "ringfence-version", "ringfence-outcome", "idempotency-replayed")
    return response.status_code, [response.headers.get(header) for header in headers], body


def test_python_example_responds_like_the_rust_example(start_releases, postgres, run, name):
    rust, python = (start_releases(language, postgres.create_database()) for language in ("rust", "python"))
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
            assert comparable(python.put(name, grant, sent)) == comparable(expected), sent
        assert expected.status_code == status, headers


def test_nul_in_a_release_id_is_a_client_error(releases, run, name):
    grant = run.acquire(f"release/{name}")["grant"]
    assert error_of(releases.put("a%00b", grant, CREATE)) == (400, "invalid_resource")
    assert releases.get("a%00b").status_code in (400, 404)


def test_python_example_rejects_nul_in_the_command(start_releases, dsn, run, name):
    grant = run.acquire(f"release/{name}")["grant"]
    response = start_releases("python", dsn).put(name, grant, CREATE, {"artifact": "1.0.0\0"})
    assert error_of(response) == (400, "invalid_field")


def test_nul_in_a_business_key_is_rejected(cluster, make_service, run, name):
    grant = run.acquire(f"ticket-queue/{name}")["grant"]
    ticket = {"source": "monitor", "source_event_id": "a\0b", "title": "Disk full"}
    response = make_service("tickets", cluster).write("POST", f"/v1/queues/{name}/tickets", grant, ticket)
    assert error_of(response) == (400, "invalid_field")
