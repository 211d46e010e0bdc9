"""Migrations, keys and background work."""

import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import Mock

import pytest
import ringfence
from ringfence.guard import Guard, migrate

from guard.sql.examples import Example
from guard.sql.proxies import nginx
from guard.sql.support import migrations
from harness import wait_until

from ..support import revoke
from .support import JWKS, grant_for, put

ROTATED = JWKS | {"keys": [JWKS["keys"][0] | {"kid": "new"}]}
SCHEMA = """TABLE ringfence.schema_version; TABLE ringfence.migrations;
    SELECT proname, md5(prosrc) FROM pg_proc WHERE pronamespace = 'ringfence'::regnamespace ORDER BY 1;
    SELECT relname, relreplident FROM pg_class WHERE relnamespace = 'ringfence'::regnamespace ORDER BY 1"""


@pytest.fixture
def client(target):
    return target


@pytest.fixture
def no_stream(monkeypatch):
    """Lets a mock with only `jwks` stand for the cluster."""
    for task in ("follow", "deliver_receipts"):
        monkeypatch.setattr(f"ringfence.guard._cluster.background.Background.{task}", Mock())


def test_concurrent_migrations_give_the_schema_of_the_rust_guard(postgres, dsn, cluster, tmp_path):
    with Example("rust", tmp_path, dsn, cluster.urls):
        expected = postgres.sql(dsn, SCHEMA)
    for applied in ("none", "000[1-5]*"):
        postgres.sql(dsn, "DROP SCHEMA ringfence CASCADE;" + migrations(applied))
        with pytest.raises(ringfence.ConfigurationError, match="migrate"):
            Guard(dsn, jwks=JWKS, migrate=False).start()
        with ThreadPoolExecutor() as pool:
            list(pool.map(migrate, [dsn] * 3))
        assert postgres.sql(dsn, SCHEMA) == expected
    postgres.sql(dsn, "UPDATE ringfence.schema_version SET version = 99")
    with pytest.raises(ringfence.ConfigurationError, match="upgrade"):
        migrate(dsn)


@pytest.mark.matrix
def test_schema_owner_can_migrate_a_published_database(postgres, dsn, name):
    postgres.sql(dsn, f"CREATE ROLE r{name} LOGIN; CREATE SCHEMA ringfence AUTHORIZATION r{name}")
    postgres.sql(dsn, "CREATE PUBLICATION everything FOR ALL TABLES")
    migrate(f"{dsn} user=r{name}")


@pytest.mark.matrix_except("fetched0-*")
@pytest.mark.parametrize(
    ("fetched", "accepted"),
    [(ROTATED, "new"), (ROTATED | {"cluster": "other"}, "old"), (ringfence.Unavailable("down"), "old")],
)
@pytest.mark.usefixtures("no_stream")
def test_unknown_keys_cause_one_fetch(shared_dsn, name, monkeypatch, fetched, accepted):
    monkeypatch.setattr("ringfence.guard._cluster.keys.REFETCH_INTERVAL_S", 600)
    client = Mock(jwks=Mock(side_effect=[JWKS, fetched]))
    grants = {"new": grant_for(name, key_id="new"), "old": grant_for(name), "invalid": "a.b.c"}
    with Guard(shared_dsn, client) as guard:
        for kind, grant in grants.items():
            assert put(guard, shared_dsn, name, grant) == (
                "created" if kind == accepted else "unauthenticated"
            )
    assert client.jwks.call_count == 2


def test_verified_grant_does_not_vouch_for_a_modified_copy(guard, shared_dsn, name):
    first, second = (grant_for(name).split(".") for _ in range(2))
    assert put(guard, shared_dsn, name, ".".join(first)) == "created"
    for parts in [(first[0], second[1], first[2]), (first[0], first[1], second[2])] * 2:
        assert put(guard, shared_dsn, name, ".".join(parts)) == "unauthenticated"


@pytest.mark.usefixtures("no_stream")
def test_verified_grant_is_rejected_once_its_key_is_replaced(shared_dsn, name):
    client, grant = Mock(jwks=Mock(return_value=JWKS)), grant_for(name)
    with Guard(shared_dsn, client, key_refresh=0.05) as guard:
        assert put(guard, shared_dsn, name, grant) == "created"
        client.jwks.return_value = JWKS | {"keys": [JWKS["keys"][0] | {"x": "A" * 43}]}
        wait_until("the key is replaced", lambda: put(guard, shared_dsn, name, grant) == "unauthenticated")


@pytest.mark.usefixtures("no_stream")
def test_removed_keys_and_old_responses_are_dropped(postgres, dsn, name):
    client = Mock(jwks=Mock(return_value=JWKS))
    with Guard(dsn, client, key_refresh=0.1, retention=0.2) as guard:
        assert put(guard, dsn, name, grant_for(name)) == "created"
        wait_until(
            "it is evicted", lambda: postgres.sql(dsn, "SELECT without_answer FROM ringfence.operations")
        )
        client.jwks.return_value = ROTATED
        wait_until("the key is dropped", lambda: put(guard, dsn, name, grant_for(name)) == "unauthenticated")


@pytest.mark.usefixtures("no_stream")
def test_first_write_starts_the_guard_once_the_cluster_responds(shared_dsn, name, cleanup):
    guard = Guard(shared_dsn, Mock(jwks=Mock(side_effect=[ringfence.Unavailable("down"), JWKS])))
    cleanup.callback(guard.close)
    assert [put(guard, shared_dsn, name, grant_for(name)) for _ in range(2)] == ["busy", "created"]


def test_guard_needs_a_token_or_fixed_keys(cluster, shared_dsn, name):
    with ringfence.Client(cluster.urls) as client:
        with pytest.raises(ringfence.ConfigurationError, match="no `target` token"):
            Guard(shared_dsn, client).start()
        with Guard(shared_dsn, client, jwks=JWKS) as guard:
            assert put(guard, shared_dsn, name, grant_for(name)) == "created"


def test_token_with_the_wrong_role_fails_at_startup(cluster, shared_dsn):
    with (
        ringfence.Client(cluster.urls, cluster.role("approver").token) as client,
        pytest.raises(ringfence.Forbidden),
    ):
        Guard(shared_dsn, client).start()


def test_revocation_before_the_start_applies_to_the_first_write(cluster, client, shared_dsn, run, name):
    lease = run.acquire(f"item/{name}")
    revoke(cluster, lease)
    with Guard(shared_dsn, client) as guard:
        assert guard.stream_age is not None
        assert put(guard, shared_dsn, name, lease["grant"]) == "stale_fence"


@pytest.mark.matrix
def test_background_work_recovers_from_failures(cluster, client, postgres, dsn, run, name, monkeypatch):
    lease, topics = run.acquire(f"item/{name}"), "SELECT topic FROM ringfence.outbox"
    post = Mock(side_effect=ringfence.Unavailable("down"))
    monkeypatch.setitem(vars(client._session), "post", post)
    with Guard(dsn, client) as guard:
        assert [put(guard, dsn, name, lease["grant"]) for _ in range(2)] == ["created"] * 2
        wait_until("a delivery fails", lambda: post.called)
        postgres.sql(dsn, "UPDATE ringfence.outbox SET body = 'corrupt' WHERE number = 1")
        others = "pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
        postgres.sql(dsn, f"SELECT pg_terminate_backend(pid) FROM {others}")
        assert len(postgres.sql(dsn, topics).split()) == 2
        monkeypatch.undo()
        revoke(cluster, lease)
        wait_until(
            "the valid receipt is sent", lambda: postgres.sql(dsn, topics) == "ringfence/receipts/invalid"
        )
        wait_until("the revocation arrives", lambda: put(guard, dsn, name, lease["grant"]) == "stale_fence")


def test_forked_worker_follows_the_stream_itself(cluster, client, shared_dsn, run, name, cleanup):
    lease = run.acquire(f"item/{name}")

    def work():
        wait_until(
            "the revocation arrives", lambda: put(guard, shared_dsn, name, lease["grant"]) == "stale_fence"
        )

    with Guard(shared_dsn, client) as guard:
        worker = multiprocessing.get_context("fork").Process(target=work)
        worker.start()
        cleanup.callback(worker.kill)
    revoke(cluster, lease)
    worker.join(90)
    assert worker.exitcode == 0


def test_cluster_is_reached_over_tls(cluster, binaries, shared_dsn, tmp_path, monkeypatch):
    certs = tmp_path / "certs"
    binaries.cli("cluster", "certs", "--dir", certs, "--name", "test", "--node", "1=127.0.0.1")
    monkeypatch.setenv("RINGFENCE_TOKEN", cluster.role("target").token)
    monkeypatch.setenv("RINGFENCE_CA_FILE", f"{certs}/ca.pem")
    certificate = f"ssl_certificate {certs}/node-1.pem; ssl_certificate_key {certs}/node-1-key.pem;"
    location = f"location / {{ proxy_pass {cluster.urls[0]}; proxy_buffering off; }}"
    with nginx(certificate + location, tls=True) as url:
        monkeypatch.setenv("RINGFENCE_URL", url)
        with Guard(shared_dsn) as guard:
            assert guard.stream_age is not None
        monkeypatch.delenv("RINGFENCE_CA_FILE")
        with closing(Guard(shared_dsn)) as guard, pytest.raises(ringfence.Error, match="certificate"):
            guard.start()
