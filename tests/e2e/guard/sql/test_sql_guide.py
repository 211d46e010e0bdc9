"""The SQL in docs/guides/guard-postgres.md and docs/reference/guard-porting.md, run by psql as printed."""

import json

import pytest

from docs.pages import blocks
from guard.protected_tables.support import TABLES

from .support import attempt_for, migrations

_, PROTECT, WATCH_VERSION, _, PROTECT_ALL = blocks("guides/guard-postgres.md", "sql")
READ, PROTECTED_WRITE, WRITE, PREVIEW, FOLLOW, FINISH_EFFECT, TRIGGER = blocks(
    "reference/guard-porting.md", "sql"
)
[SKIP_VERSIONS] = blocks("guides/guard-production.md", "sql")
RELEASES = """CREATE TABLE releases (id text PRIMARY KEY, version bigint, artifact text);
    INSERT INTO releases VALUES ('prod-eu', 7, '1.4.1');"""


@pytest.fixture
def psql(postgres, dsn):
    """Run a script with string or JSON variables, and return its lines."""

    def run(script, **variables):
        texts = {
            name: value if isinstance(value, str) else json.dumps(value) for name, value in variables.items()
        }
        settings = "".join(f"\\set {name} '{text}'\n" for name, text in texts.items())
        return postgres.sql(dsn, settings + script).splitlines()

    run(migrations() + RELEASES + TRIGGER)
    return run


def admit(psql, attempt):
    return json.loads(psql("SELECT ringfence.admit(:'attempt')", attempt=attempt)[0])


def test_write_is_stored_and_replayed(psql, run):
    attempt = attempt_for(run.acquire("release/prod-eu"), expected_versions=["7"])
    verdict, finished = psql(WRITE, attempt=attempt)
    assert (json.loads(verdict)["verdict"], finished) == ("permitted", "t")
    assert psql("TABLE releases") == ["prod-eu|8|1.4.2"]
    retry = admit(psql, attempt)
    assert (retry["verdict"], retry["status"], retry["headers"]) == ("done", 204, [["etag", '"8"']])


@pytest.mark.matrix
def test_a_child_row_advances_the_version_and_an_ignored_column_does_not(psql):
    psql(TABLES + PROTECT)
    [shown] = blocks("guides/guard-postgres.md", "text")
    assert psql(WATCH_VERSION) == shown.splitlines()


@pytest.mark.matrix
def test_one_call_protects_all_tables(psql):
    psql(TABLES + "DROP TABLE releases")
    assert psql(PROTECT_ALL) == ["public.comments|app/notes/{note_id}", "public.notes|app/notes/{id}"]


def test_protected_table_is_read_and_written(psql, run):
    psql(TABLES + PROTECT)
    seen = psql(READ)[0].rstrip("|")
    _, made = psql(PROTECTED_WRITE, attempt=attempt_for(run.acquire("note/1"), expected_versions=[seen]))
    assert (int(made), psql(READ)) == (int(seen) + 1, [f"{made}|Reviewed"])


@pytest.mark.matrix
def test_service_that_counts_by_itself_skips_lost_versions(psql, run, name):
    psql("CREATE TABLE notes (id text, version integer); INSERT INTO notes VALUES ('old', 1)")
    psql("SELECT ringfence.reseed(:'claims')", claims=attempt_for(run.acquire(f"ops/{name}"))["grant"])
    psql(SKIP_VERSIONS + "INSERT INTO notes (id) VALUES ('new')")
    assert psql(f"SELECT count(*) FROM notes WHERE version > {2**20}") == ["2"]


def test_preview_stores_nothing(psql, cluster, name):
    attempt = attempt_for(cluster.run(authority="propose").acquire(f"release/{name}", "optimistic"))
    verdict, version = psql(PREVIEW, attempt=attempt)
    assert (json.loads(verdict)["verdict"], version) == ("permitted", "7")
    assert psql("TABLE ringfence.operations; TABLE ringfence.marks") == []


def test_message_of_the_stream_records_revocations_and_withdrawals(psql, run, name):
    attempt = attempt_for(run.acquire(f"release/{name}"))
    grant = attempt["grant"]
    ended = {member: grant[member] for member in ("lease", "fence", "scopes")}
    ended |= {"ended": "revoked", "end_fence": grant["fence"] + 1}
    for events in ([], [ended, {"withdrawn": "apr_1", "until_unix_ms": 2**50}]):
        psql(FOLLOW, cluster=grant["iss"], tenant=grant["tenant"], events=events)
    assert psql("SELECT ringfence.judge(:'attempt')->>'error'", attempt=attempt) == ["stale_fence"]
    assert psql("SELECT approval FROM ringfence.withdrawals") == ["apr_1"]


def test_only_the_latest_attempt_finishes_an_external_effect(psql, run, name):
    attempt = attempt_for(run.acquire(f"order/{name}"), deadline_ms=1000, lookup=True, now_unix_ms=0)
    first, second = admit(psql, attempt), admit(psql, attempt | {"now_unix_ms": 600_000})
    assert (first["begun"], second["begun"]) == (1, 2)
    assert psql(FINISH_EFFECT, attempt=attempt, verdict=first) == ["f"]
    assert psql(FINISH_EFFECT, attempt=attempt, verdict=second) == ["t"]
    assert admit(psql, attempt)["status"] == 201
