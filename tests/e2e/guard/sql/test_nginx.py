"""Targets and nodes behind nginx: compression, header limits and path prefixes."""

import json
import uuid

import pytest

from harness.api import HTTP
from harness.selection import first_in_ci

from .examples import LANGUAGES
from .proxies import nginx
from .support import CREATE, Releases, error_of

FILES = [f"repo/services/billing/src/components/File{number}.tsx" for number in range(100)]
COMPACT = {"Prefer": "compact-grant"}
WARNING = "ringfence-grant-warning"
HEADER_LIMIT_BYTES = 8192


def acquire(run, scopes, headers):
    """Acquire an optimistic lease, which does not conflict with those of other tests."""
    body = {"write_set": [{"scope": scope, "mode": "optimistic"} for scope in scopes], "ttl_ms": 300_000}
    headers = run.headers | headers | {"Idempotency-Key": str(uuid.uuid4())}
    return HTTP.post(f"{run.urls[0]}/v1/leases", headers=headers, json=body).raise_for_status()


@pytest.mark.matrix
def test_weak_etag_error_names_the_header_that_works(releases, run, name):
    grant = run.acquire(f"release/{name}")["grant"]
    with nginx(f"gzip on; gzip_types application/json; location / {{ proxy_pass {releases.url}; }}") as url:
        proxied = Releases(url)
        proxied.put(name, grant, CREATE).raise_for_status()
        read = proxied.get(name)
        assert read.headers["etag"] == 'W/"1"'
        weak = proxied.put(name, grant, {"If-Match": read.headers["etag"]})
        assert error_of(weak) == (412, "stale_version")
        assert "Ringfence-If-Version" in weak.json()["detail"]
        version = {"Ringfence-If-Version": read.headers["ringfence-version"]}
        assert error_of(proxied.put(name, grant, version)) == (200, None)
        assert "Ringfence-If-Version" not in proxied.put(name, grant, {"If-Match": '"1"'}).json()["detail"]


@pytest.mark.matrix_except("rust")
def test_compact_grant_for_100_files_passes_the_default_header_limit(cluster, releases, run, name):
    scopes = [*FILES, f"release/{name}"]
    plain, compact = acquire(cluster.run(), scopes, {}), acquire(run, scopes, COMPACT)
    grant = compact.json()["grant"]
    renew = f"{run.urls[0]}/v1/leases/{compact.json()['id']}/renew"
    renewed = HTTP.post(renew, headers=run.headers | COMPACT, json={}).json()["grant"]
    with nginx(f"location / {{ proxy_pass {releases.url}; }}") as url:
        proxied = Releases(url)
        assert proxied.put(name, plain.json()["grant"], CREATE).status_code == 400
        assert proxied.put(name, grant, CREATE).status_code == 200
        assert proxied.put(name, renewed, {"If-Match": '"1"'}).status_code == 200
        assert error_of(proxied.put("other", grant, CREATE)) == (403, "out_of_scope")
    assert (WARNING in plain.headers, WARNING in compact.headers) == (True, False)


@pytest.mark.matrix_except("rust")
def test_rejected_write_with_a_compact_grant_fences_off_older_holders(releases, run, name):
    older = run.acquire(f"release/{name}")
    run.call("DELETE", f"/v1/leases/{older['id']}")
    grant = acquire(run, [*FILES, f"release/{name}"], COMPACT).json()["grant"]
    assert error_of(releases.put(name, grant, {"If-Match": '"7"'})) == (412, "stale_version")
    assert error_of(releases.put(name, older["grant"], CREATE)) == (409, "stale_fence")


def test_grant_that_cannot_be_compacted_has_a_warning(run):
    response = acquire(run, [f"{file}/index" for file in FILES], COMPACT)
    assert len(response.json()["grant"]) > HEADER_LIMIT_BYTES
    assert "large_client_header_buffers" in response.headers[WARNING]


def test_cli_suggests_and_requests_compact_grants(cluster, run):
    command = ["lease", "acquire", "--output", "json", *(f"--scope={file}:optimistic" for file in FILES)]
    assert "--compact-grants" in cluster.cli(*command, token=cluster.run().token).stderr
    compact = cluster.cli(*command, "--compact-grants", token=run.token)
    assert len(json.loads(compact.stdout)["grant"]) < HEADER_LIMIT_BYTES
    assert "--compact-grants" not in compact.stderr


@pytest.fixture(params=first_in_ci("/ringfence", "/ringfence/"))
def prefixed_url(request, cluster):
    with nginx(f"location /ringfence/ {{ proxy_pass {cluster.urls[0]}/; }}") as url:
        yield url + request.param


def test_cli_reaches_a_node_under_a_path_prefix(binaries, prefixed_url, run, name):
    env = {"RINGFENCE_URL": prefixed_url, "RINGFENCE_TOKEN": run.token}
    result = binaries.cli(
        "lease", "exec", "--scope", f"job/{name}", "--", "printenv", "RINGFENCE_FENCE", env=env
    )
    assert 0 < int(result.stdout) < run.acquire(f"job/{name}")["fence"]


@pytest.mark.matrix
@pytest.mark.parametrize("language", LANGUAGES)
def test_target_follows_the_stream_under_a_path_prefix(
    cluster, start_releases, language, dsn, prefixed_url, run, name
):
    releases = start_releases(language, dsn, follow=prefixed_url)
    lease = run.acquire(f"release/{name}")
    cluster.role("admin").call(
        "POST", f"/v1/leases/{lease['id']}/revoke", {"reason": "test", "fence": lease["fence"]}
    )
    assert releases.eventual_error(name, lease["grant"], CREATE) == (409, "stale_fence")
