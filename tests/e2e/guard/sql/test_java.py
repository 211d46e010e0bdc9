"""The Java example is safe, and `ringfence collide` finds the steps of the guide that a copy leaves out."""

import json
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from guard.python_sdk.support import CURRENT, approve, revoke, temporary_database
from harness import REPOSITORY, Proxy, reserve_port, wait_until
from harness.api import HTTP

from .java import SOURCES, javac, serve
from .proxies import nginx
from .support import COMMAND, CREATE, PREVIEW, claims_of, error_of, migrations, set_rules

ROUTES = (REPOSITORY / "examples/collide/releases.yaml").read_text()
REQUIRED = "follows_revocations: true"
IGNORE_PREVIEWS = ("Releases.java", "if (attempt.isPreview)", "if (false)")
IGNORE_STREAM = ("Releases.java", "new Fences(cluster, guard).follow();", "")


@pytest.fixture(scope="module")
def classpath(tmp_path_factory):
    return javac(tmp_path_factory.mktemp("classes"), *SOURCES.glob("*.java"))


def install(postgres, dsn):
    postgres.sql(dsn, migrations() + (SOURCES / "schema.sql").read_text())


@pytest.fixture(scope="module")
def releases(classpath, cluster, postgres, tmp_path_factory):
    directory, token = tmp_path_factory.mktemp("java"), cluster.role("target").token
    with temporary_database(postgres) as dsn:
        install(postgres, dsn)
        with serve(classpath, directory, dsn, cluster.urls[0], token) as releases:
            yield releases


@pytest.fixture
def start(classpath, cluster, postgres, dsn, tmp_path, cleanup):
    """Start a service on its own database. A bug is a file name, a text in it and its replacement."""

    def start(*bugs, nodes=cluster.urls[0]):
        for file, old, new in bugs:
            copy = tmp_path / file
            source = (copy if copy.exists() else SOURCES / file).read_text()
            assert source.count(old) == 1
            copy.write_text(source.replace(old, new))
        classes = javac(tmp_path, *tmp_path.glob("*.java"), classpath=classpath) if bugs else classpath
        install(postgres, dsn)
        return cleanup.enter_context(serve(classes, tmp_path, dsn, nodes, cluster.role("target").token))

    return start


@pytest.fixture
def collide(cluster, tmp_path):
    """Return the exit code, the label of each scenario that is not safe, and the summary."""

    def run(service, setting, *scenarios):
        (tmp_path / "routes.yaml").write_text(ROUTES + setting)
        command = ["collide", "--target", service.url, tmp_path / "routes.yaml"]
        command += [f"--scenario={scenario}" for scenario in scenarios]
        result = cluster.cli(*command, token=cluster.role("orchestrator").token, check=False)
        print(result.stdout, result.stderr)
        *outcomes, summary = result.stdout.split("\n\n")
        labels = {scenario: label for label, scenario, *_ in map(str.split, outcomes) if label != "SAFE"}
        return result.returncode, labels, summary

    return run


UNCONFIGURED = dict.fromkeys(["other-approval", "worker-killed", "fault"], "SKIPPED")


def test_collide_passes_the_example(collide, releases):
    code, labels, summary = collide(releases, REQUIRED)
    assert (code, labels, "warning" in summary) == (0, UNCONFIGURED, False)


@pytest.mark.long
def test_collide_finds_executed_previews_and_revoked_leases_by_default(collide, start):
    service = start(IGNORE_PREVIEWS, IGNORE_STREAM)
    code, labels, summary = collide(service, "")
    assert (code, labels) == (1, UNCONFIGURED | {"preview": "UNSAFE", "revoked": "WARNING"})
    assert "warning: a write 1000 ms after the revocation of an exclusive lease was accepted" in summary
    for setting, code, label in [
        ("", 0, "WARNING"),
        ("follows_revocations: false", 0, "SKIPPED"),
        (REQUIRED, 1, "UNSAFE"),
    ]:
        assert collide(service, setting, "proper", "revoked")[:2] == (code, {"revoked": label})


@pytest.mark.long
def test_collide_finds_a_service_that_learns_only_of_exclusive_leases(collide, start):
    service = start(("Guard.java", "exists (@.lease)", r"@.scopes.m == \"x\""))
    assert collide(service, REQUIRED, "revoked")[:2] == (1, {"revoked": "UNSAFE"})


@pytest.mark.long
def test_collide_waits_for_a_late_revocation(collide, start):
    delay = 'if (line.contains("revoked")) java.util.concurrent.locks.LockSupport.parkNanos(500_000_000);'
    service = start(("Fences.java", "guard.learn(", f"{delay} guard.learn("))
    assert collide(service, REQUIRED, "revoked")[:2] == (0, {})


def test_preview_reports_the_write_and_leaves_its_key_unused(releases, run, name):
    grant, headers = run.acquire(f"release/{name}")["grant"], CREATE | {"Idempotency-Key": name}
    preview = releases.put(name, grant, headers | PREVIEW).json()
    assert (preview["command"], preview["version"], preview["refused"]) == (COMMAND, None, None)
    first, retry = (
        releases.put(name, grant, CREATE | {"Idempotency-Key": key}) for key in (name, f'"{name}"')
    )
    assert [each.headers["ringfence-outcome"] for each in (first, retry)] == ["created", "replayed"]
    assert first.json() == retry.json() == COMMAND
    preview = releases.put(name, grant, CREATE | PREVIEW).json()
    assert (preview["version"], preview["refused"]["error"]) == ("1", "stale_version")
    assert releases.put(name, grant, CURRENT | PREVIEW).json()["refused"] is None


def test_propose_only_run_can_preview_but_not_write(releases, cluster, name):
    grant = cluster.run(authority="propose").acquire(f"release/{name}", "optimistic")["grant"]
    assert releases.put(name, grant, PREVIEW | {"Idempotency-Key": None}).json()["refused"] is None
    assert error_of(releases.put(name, grant, CREATE)) == (403, "action_not_permitted")


def test_malformed_requests_write_nothing(releases, run, name):
    grant = run.acquire(f"release/{name}")["grant"]
    for headers, body, expected in [
        ({"Ringfence-Preview": "True"}, COMMAND, (400, "invalid_precondition")),
        ({"Idempotency-Key": '"a"b"'}, COMMAND, (400, "idempotency_key_invalid")),
        ({"Ringfence-Approval": grant}, COMMAND, (409, "approval_mismatch")),
        (CURRENT, COMMAND, (400, "invalid_precondition")),
        ({}, COMMAND | {"force": True}, (400, "unknown_field")),
        ({}, [], (400, "invalid_field")),
        ({}, {"artifact": "latest"}, (422, "mutable_reference")),
    ]:
        assert error_of(releases.put(name, grant, CREATE | headers, body)) == expected
    assert releases.put(name, grant, CREATE | {"Idempotency-Key": r'"a\" b"'}).status_code == 200


def test_approval_admits_only_its_command(releases, cluster, run, name):
    _, grant, headers = approve(cluster, run, name)
    assert error_of(releases.put(name, grant, CREATE)) == (409, "approval_required")
    assert error_of(releases.put(name, grant, headers, {"artifact": "1.0.0"})) == (409, "approval_mismatch")
    assert releases.put(name, grant, headers).status_code == 200


def test_a_pattern_denies_only_the_resources_that_it_matches(releases, cluster, name):
    for scope, expected in ((f"*/{name}", (409, "approval_required")), (f"*/{name}/*", (200, None))):
        set_rules(cluster, {"scope": scope, "deny": True})
        grant = cluster.run().acquire(f"release/{name}/**", "optimistic")["grant"]
        assert error_of(releases.put(name, grant, CREATE)) == expected


def test_withdrawn_approval_is_rejected(releases, cluster, run, name):
    operation, grant, headers = approve(cluster, run, name)
    run.call("POST", f"{operation}/complete", {"state": "failed"})
    assert releases.eventual_error(name, grant, headers) == (409, "approval_expired")


@pytest.mark.matrix
def test_service_catches_up_at_its_start_and_after_a_lost_connection(start, cluster, run, name, cleanup):
    proxy = cleanup.enter_context(closing(Proxy(urlsplit(cluster.urls[0]).port)))

    def revoked_grant():
        lease = run.acquire(f"release/{name}")
        revoke(cluster, lease)
        return lease["grant"]

    grant = revoked_grant()
    service = start(nodes=f"http://127.0.0.1:{reserve_port()},http://{proxy.address}")
    assert error_of(service.put(name, grant, CREATE)) == (409, "stale_fence")
    proxy.cut()
    former, latest = revoked_grant(), revoked_grant()
    assert service.put(name, former, CREATE).status_code == 200
    # Even without the stream, a write that is rolled back fences out the former holder.
    assert error_of(service.put(name, latest, CREATE)) == (412, "stale_version")
    assert error_of(service.put(name, former, CURRENT)) == (409, "stale_fence")
    proxy.heal()
    assert service.eventual_error(name, latest, CURRENT) == (409, "stale_fence")


@pytest.mark.matrix
def test_service_recovers_from_an_outage_and_a_failover(start, postgres, dsn, run, name):
    service, grant = start(), run.acquire(f"release/{name}")["grant"]
    assert service.put(name, grant, CREATE).headers["etag"] == '"1"'
    crash = "CHECK (pg_terminate_backend(pg_backend_pid())) NOT VALID"
    postgres.sql(dsn, f"ALTER TABLE releases ADD CONSTRAINT crash {crash}")
    assert error_of(service.put(name, grant, CURRENT)) == (503, "busy")
    postgres.sql(
        dsn, "ALTER TABLE releases DROP CONSTRAINT crash; UPDATE ringfence.history SET timeline = 'a'"
    )
    assert error_of(service.put(name, grant, CURRENT)) == (503, "busy")
    # This spares the test the wait for a later grant.
    postgres.sql(dsn, "UPDATE ringfence.history SET failover_unix_ms = 0")
    assert int(service.put(name, grant, CURRENT).headers["ringfence-version"]) > 2**20


def test_signatures_agree_with_the_shared_vectors(start, tmp_path, cleanup):
    """The mock node has no keys at first, so the service must fetch them when a grant names one."""
    vectors = json.loads((REPOSITORY / "sdk/vectors/grants.json").read_text())
    keys = tmp_path / "jwks.json"
    keys.write_text(json.dumps(vectors["jwks"] | {"keys": []}))
    node = rf"""location = /.well-known/jwks.json {{ alias {keys}; }}
        location = /v1/fences {{ return 200 "id: 1\ndata: []\n\n"; }}"""
    service = start(nodes=cleanup.enter_context(nginx(node)))
    keys.write_text(json.dumps(vectors["jwks"]))

    def is_verified(case):
        status = service.put("a", case["grant"], PREVIEW).status_code
        assert status in (200, 401)
        return status == 200

    wait_until("the new key is known", lambda: is_verified(vectors["cases"][0]))
    for case in vectors["cases"]:
        assert is_verified(case) == (case["verdict"] != "unauthenticated"), case["name"]


def test_compact_grant_is_expanded(releases, cluster, run, name):
    write_set = [{"scope": f"release/{name}-{number}", "mode": "exclusive"} for number in range(200)]
    headers = run.headers | {"Prefer": "compact-grant"}
    grant = HTTP.post(f"{cluster.urls[0]}/v1/leases", headers=headers, json={"write_set": write_set}).json()[
        "grant"
    ]
    assert claims_of(grant)["groups"]
    assert releases.put(f"{name}-7", grant, CREATE).status_code == 200
