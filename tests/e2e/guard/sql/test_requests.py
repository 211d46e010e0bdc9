"""Previews and malformed requests, on the `releases` examples."""

import pytest

from harness.selection import in_ci

from .examples import LANGUAGES
from .support import COMMAND, CREATE, PREVIEW, error_of

CURRENT = {"If-Match": '"1"'}


@pytest.mark.parametrize("language", in_ci(LANGUAGES, "rust"))
def test_preview_changes_nothing(start_releases, language, postgres, dsn, run, name):
    releases = start_releases(language, dsn)
    grant = run.acquire(f"release/{name}")["grant"]
    headers = CREATE | {"Idempotency-Key": name}
    preview = releases.put(name, grant, headers | PREVIEW)
    assert postgres.sql(dsn, "TABLE releases; TABLE ringfence.operations") == ""
    if language == "rust":  # The other examples follow the fences stream, which raises the marks.
        assert postgres.sql(dsn, "TABLE ringfence.marks") == ""
    assert (preview.json()["command"], preview.json()["refused"]) == (COMMAND, None)
    assert releases.put(name, grant, headers).headers["ringfence-outcome"] == "created"
    assert releases.put(name, grant, CURRENT | PREVIEW).json()["version"] == "1"
    assert releases.get(name).headers["etag"] == '"1"'


@pytest.mark.matrix_except("rust")
def test_propose_only_run_can_preview_but_not_write(releases, cluster, name):
    grant = cluster.run(authority="propose").acquire(f"release/{name}", "optimistic")["grant"]
    assert releases.put(name, grant, CREATE | PREVIEW).json()["refused"] is None
    assert error_of(releases.put(name, grant, CREATE)) == (403, "action_not_permitted")
    assert releases.get(name).status_code == 404


@pytest.mark.matrix_except("rust")
def test_nul_in_a_release_id_is_a_client_error(releases, run, name):
    grant = run.acquire(f"release/{name}")["grant"]
    assert error_of(releases.put("a%00b", grant, CREATE)) == (400, "invalid_resource")
    assert releases.get("a%00b").status_code in (400, 404)


def test_nul_in_a_business_key_is_rejected(cluster, make_service, run, name):
    grant = run.acquire(f"ticket-queue/{name}")["grant"]
    ticket = {"source": "monitor", "source_event_id": "a\0b", "title": "Disk full"}
    response = make_service("tickets", cluster).write("POST", f"/v1/queues/{name}/tickets", grant, ticket)
    assert error_of(response) == (400, "invalid_field")
