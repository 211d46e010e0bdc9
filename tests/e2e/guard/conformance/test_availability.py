"""Writes and revocations continue beside slow writes and poolers, and resume after outages."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from guard.sql.proxies import pgbouncer
from harness import Api, wait_until

from .database import query
from .deployment import PYTHON, RUST, TYPESCRIPT, Note, each_language, is_retryable, outcome, stalled

# `django_views` has `ATOMIC_REQUESTS`, so Django connects outside the guard and reports an outage as 500.
OTHER_ADAPTERS = (
    *(f"python/{name}" for name in ("django_async", "django_rest", "fastapi_asyncpg", "flask_session")),
    *(f"typescript/{name}" for name in ("fastify", "hono", "prisma")),
)


def wait_stored(deployment, lease, id):
    """Wait until the database has the lease's end, which a guard may so far enforce only from memory."""
    raised = "SELECT true FROM ringfence.marks WHERE scope = %s AND exclusive > %s"
    dsn = deployment.database.dsn
    wait_until("the revocation is stored", lambda: query(dsn, raised, f"note/{id}", lease["fence"]))


def open_streams(node):
    return node.metric("ringfence_streams") or 0


def assert_writes_until_revoked(deployment, id):
    lease = deployment.acquire(id)
    note = deployment.write(lease, Note(id))
    deployment.revoke(lease)
    wait_stored(deployment, lease, id)
    assert outcome(deployment.put(lease, note)) == "409 stale_fence"


@pytest.mark.matrix
@each_language(TYPESCRIPT)
def test_slow_write_delays_only_its_own_resource(deployment):
    if deployment.name == RUST:
        # A limit of the Rust guard: the first write of an incarnation of the cluster delays all others.
        deployment.write(deployment.acquire("first"), Note("first"))
    slow, dsn = deployment.acquire("slow"), deployment.database.dsn
    with ThreadPoolExecutor() as pool, stalled(dsn, "edits", "slow") as wait_stalled:
        writing = pool.submit(deployment.put, slow, Note("slow"), timeout_s=600)
        wait_stalled()
        deployment.revoke(slow)
        assert_writes_until_revoked(deployment, "other")

        leases = {f"n{number}": deployment.acquire(f"n{number}") for number in range(40)}
        deployment.add_service(dsn)
        assert {outcome(deployment.put(lease, Note(id))) for id, lease in leases.items()} == {"ok"}
        assert not writing.done()

    note = Note("slow").after(writing.result())
    assert outcome(deployment.put(slow, note)) == "409 stale_fence"


@each_language(RUST, further=pytest.mark.long)
def test_revocations_continue_after_a_failover_leaves_connections_silent(deployment):
    database, process, lease = deployment.database, deployment.service.process, deployment.acquire("a")
    former, replica = database.primary, database.lagging_replica()
    replica.promote()
    logged = process.stderr

    database.switch_to(replica)
    former.freeze_sessions()
    deployment.revoke(lease)

    wait_stored(deployment, lease, "a")
    wait_until("the guard logs the failure", lambda: process.stderr != logged)
    deployment.wait_fenced(lease, "a")


@each_language(RUST)
def test_revocation_survives_a_failover_that_fails_no_query(deployment, cleanup):
    database = deployment.database
    deployment.service.process.kill()
    deployment.add_service(cleanup.enter_context(pgbouncer(database.dsn)))
    lease, service = deployment.acquire("a"), deployment.service.process
    note = deployment.write(lease, Note("a"))
    replica = database.lagging_replica()
    replica.promote()
    deployment.revoke(lease)
    wait_stored(deployment, lease, "a")

    # The pooler hides the failover from a guard that sends no query meanwhile.
    deployment.wait_idle()
    os.killpg(service.pid, signal.SIGSTOP)
    database.primary.shut_down()
    database.switch_to(replica)
    os.killpg(service.pid, signal.SIGCONT)

    # An idle guard notices the failover only with its next write, which must not pass.
    assert outcome(deployment.put(lease, note)) in ("409 stale_fence", "503 busy")
    deployment.wait_fenced(lease, "a")
    wait_stored(deployment, lease, "a")


@pytest.mark.matrix
@pytest.mark.parametrize("node_count", [3])
@each_language(PYTHON)
def test_guard_leaves_a_frozen_node(deployment):
    cluster, lease = deployment.cluster, deployment.acquire("a")
    deployment.write(lease, Note("a"))
    wait_until("one stream is open", lambda: sum(map(open_streams, cluster.nodes)) == 1)
    *others, followed = sorted(cluster.nodes, key=open_streams)
    admin = Api([node.url for node in others], cluster.role("admin").token)

    os.killpg(followed.process.pid, signal.SIGSTOP)
    admin.call("POST", f"/v1/leases/{lease['id']}/revoke", {"reason": "test", "fence": lease["fence"]})

    # Without heartbeats, the guard would stay for at least 25 s.
    wait_until("the guard follows another node", lambda: any(map(open_streams, others)), timeout_s=24)
    deployment.wait_fenced(lease, "a")


@pytest.mark.matrix
@each_language(TYPESCRIPT)
def test_guard_reads_its_new_token_after_a_cluster_restore(deployment, tmp_path):
    process, former = deployment.service.process, deployment.acquire("before")
    deployment.write(former, Note("before"))
    deployment.cluster.cli("cluster", "backup", tmp_path / "backup")
    assert "token" not in process.stderr

    deployment.replace_cluster(tmp_path / "backup")
    wait_until("the guard reports its token", lambda: "token" in process.stderr)
    deployment.issue_tokens()

    assert_writes_until_revoked(deployment, "after")
    deployment.wait_fenced(former, "before")


@each_language(RUST, *OTHER_ADAPTERS)
def test_writes_get_503_until_the_database_has_a_primary(deployment):
    database, lease, revoked = deployment.database, deployment.acquire("a"), deployment.acquire("b")
    note = deployment.write(lease, Note("a"))
    replica = database.lagging_replica()

    def assert_unavailable():
        # The first requests may find pooled connections, and the later ones must connect.
        for _ in range(3):
            for response in (deployment.put(lease, note), deployment.charge("paid")):
                assert is_retryable(response), outcome(response)

    database.primary.shut_down()
    deployment.revoke(revoked)
    assert_unavailable()
    database.switch_to(replica)
    assert_unavailable()
    replica.promote()

    deployment.write(lease, note)
    wait_stored(deployment, revoked, "b")
    assert deployment.charges() == []


@each_language(TYPESCRIPT, "python/fastapi_psycopg", further=pytest.mark.long)
def test_service_works_behind_pgbouncer_in_transaction_mode(deployment, cleanup):
    deployment.service.process.kill()
    deployment.add_service(cleanup.enter_context(pgbouncer(deployment.database.dsn)))

    def write_and_charge(id):
        lease, note = deployment.acquire(id), Note(id)
        for _ in range(20):
            note = note.after(deployment.put(lease, note))
        assert deployment.read(id) == note
        assert outcome(deployment.charge(f"paid-{id}")) == "ok"

    with ThreadPoolExecutor() as pool:
        list(pool.map(write_and_charge, "abcd"))
    assert_writes_until_revoked(deployment, "revoked")
    assert "prepared statement" not in deployment.database.log
