"""The guard in databases with replication, restricted roles, timeouts and a connection pooler."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from .examples import LANGUAGES
from .proxies import pgbouncer
from .support import CREATE, PREVIEW, attempt_for, error_of, judge, migrations

RECORD_LOCK_TIMEOUT = """
    CREATE TABLE timeouts (setting text);
    CREATE FUNCTION record_timeout() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO timeouts VALUES (current_setting('lock_timeout')); RETURN NULL; END $$;
    CREATE TRIGGER record AFTER INSERT OR UPDATE ON releases FOR EACH ROW EXECUTE FUNCTION record_timeout();
"""


def write_three_times(releases, run, name):
    """Write under one grant. Only the first write raises its mark."""
    grant = run.acquire(f"release/{name}")["grant"]
    for precondition in (CREATE, {"If-Match": '"1"'}, {"If-Match": '"2"'}):
        assert error_of(releases.put(name, grant, precondition)) == (200, None)


# The guards share their migrations.
@pytest.mark.matrix
@pytest.mark.parametrize("language", LANGUAGES)
def test_migration_with_all_tables_published(postgres, dsn, start_releases, language, run, name):
    postgres.sql(dsn, "CREATE PUBLICATION everything FOR ALL TABLES")
    write_three_times(start_releases(language, dsn), run, name)


def test_migration_by_a_role_that_only_owns_the_schema(postgres, dsn, start_releases, run, name):
    role = f"owner_{name}"
    postgres.sql(dsn, f"CREATE ROLE {role} LOGIN; GRANT CREATE ON SCHEMA public TO {role}")
    postgres.sql(dsn, f"CREATE SCHEMA ringfence AUTHORIZATION {role}")
    write_three_times(start_releases("rust", f"{dsn} user={role}"), run, name)


def test_migration_marks_an_unfinished_write_as_unknown(postgres, dsn, start_releases, run, name):
    postgres.sql(dsn, migrations("000[1-5]*"))
    lease = run.acquire(f"release/{name}")
    with psycopg.connect(dsn) as database:
        assert judge(database, attempt_for(lease)) == "permitted"
    response = start_releases("rust", dsn).put(name, lease["grant"], CREATE)
    assert error_of(response) == (409, "outcome_unknown")


@pytest.mark.matrix
@pytest.mark.parametrize(("configured", "effective"), [("250ms", "250ms"), ("45s", "45s"), ("0", "1s")])
def test_lock_timeout_is_only_a_default(postgres, dsn, start_releases, run, name, configured, effective):
    releases = start_releases("rust", f"{dsn} options='-c lock_timeout={configured}'")
    postgres.sql(dsn, RECORD_LOCK_TIMEOUT)
    write_three_times(releases, run, name)
    assert postgres.sql(dsn, "SELECT setting FROM timeouts").split() == [effective] * 3


# The conformance suite runs the Python guard behind a pooler.
@pytest.mark.matrix
@pytest.mark.parametrize("language", LANGUAGES)
def test_three_services_share_a_transaction_pool(cluster, dsn, start_releases, language, run, name, cleanup):
    pooled = cleanup.enter_context(pgbouncer(dsn))
    services = [start_releases(language, pooled, follow=cluster.urls[0]) for _ in range(3)]

    def write_and_read(number):
        releases, release = services[number], f"{name}-{number}"
        grant, precondition = run.acquire(f"release/{release}")["grant"], CREATE
        for version in range(1, 16):
            assert error_of(releases.put(release, grant, precondition | PREVIEW)) == (200, None)
            assert error_of(releases.put(release, grant, precondition)) == (200, None)
            assert error_of(releases.put(release, grant, precondition)) == (412, "stale_version")
            read = releases.get(release)
            assert (read.status_code, read.headers.get("etag")) == (200, f'"{version}"')
            precondition = {"If-Match": read.headers["etag"]}

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(write_and_read, range(3)))


def add_fence_holders(postgres, dsn, first, last, lease="lse_1", tenant="default"):
    values = f"'cls_1', '{tenant}', fence, '{lease}' FROM generate_series({first}, {last}) AS fence"
    postgres.sql(dsn, f"INSERT INTO ringfence.fence_holders SELECT {values}")


@pytest.mark.matrix
def test_only_the_newest_fence_holders_are_kept(postgres, dsn):
    def kept():
        query = "SELECT tenant, min(fence), count(*) FROM ringfence.fence_holders GROUP BY 1 ORDER BY 1"
        with psycopg.connect(dsn) as database:
            return database.execute(query).fetchall()

    postgres.sql(dsn, migrations("000[1-8]*"))
    add_fence_holders(postgres, dsn, 1, 2, tenant="quiet")
    add_fence_holders(postgres, dsn, 1, 100_500)
    postgres.sql(dsn, migrations("0009*"))
    assert kept() == [("default", 501, 100_000), ("quiet", 1, 2)]
    add_fence_holders(postgres, dsn, 100_501, 100_999)
    add_fence_holders(postgres, dsn, 101_000, 101_000, lease="lse_100")
    assert kept() == [("default", 1001, 100_000), ("quiet", 1, 2)]
