"""The current build honours the reads, writes and tool digests of each release's transparent gateway."""

import json

import pytest

from gateway.tools.hosts import RawHost, code
from harness import Api

from .clock import SOON_AFTER_S, backdated
from .releases import matrix_since, matrix_with, only
from .shop import Write
from .transparent.continued_jobs import ContinuedJobs
from .transparent.guarded_writes import GuardedWrites
from .transparent.history import History
from .transparent.jobs import Jobs
from .transparent.owners import Owners
from .transparent.protections import Protections
from .transparent.ready_jobs import ReadyJobs
from .transparent.rereads import Rereads
from .transparent.stopped_jobs import StoppedJobs
from .transparent.undos import Undos
from .transparent.upstreams import TOOLS, Upstreams
from .transparent.waiting_jobs import WaitingJobs


@pytest.fixture
def written(release):
    """The configuration, and the history of each tenant. A tenant's name says where it is stored."""
    return release.read_json("transparent-writes.json.xz")


@pytest.fixture
def resume(recent, written, tmp_path, cleanup):
    def run(kind, records):
        assert records
        upstreams = Upstreams(recent, cleanup, tmp_path)
        for tenant, record in records.items():
            gateway = upstreams.gateway(tenant, written["config"], tenant).start()
            kind(recent, gateway, upstreams, record).resume()

    return run


@matrix_since("0.1.2")
def test_keys_replay_and_stale_reads_and_unknown_writes_still_block(resume, written):
    resume(History, written["tenants"])


@matrix_since("0.1.3")
def test_assignments_bases_budgets_locks_and_sessions_still_take_effect(resume, release):
    resume(Protections, release.read_json("protections.json.xz"))


@matrix_since("0.1.4")
def test_jobs_keep_their_histories_and_continue(resume, release):
    resume(Jobs, release.read_json("jobs.json.xz"))


@pytest.mark.matrix
@matrix_since("0.1.5")
def test_paused_and_stuck_jobs_continue(resume, release):
    resume(WaitingJobs, release.read_json("waiting-jobs.json.xz"))


@pytest.mark.matrix
@matrix_since("0.1.6")
def test_jobs_keep_their_ids_budgets_approvals_and_private_scopes(resume, release):
    resume(ContinuedJobs, release.read_json("continued-jobs.json.xz"))


@pytest.mark.matrix
@matrix_since("0.1.7")
def test_ready_jobs_keep_their_options_and_approvals_keep_their_positions(resume, release):
    resume(ReadyJobs, release.read_json("ready-jobs.json.xz"))


@matrix_since("0.1.8")
def test_read_positions_summaries_and_unapplied_calls_are_kept(resume, release):
    resume(GuardedWrites, release.read_json("guarded-writes.json.xz"))


@matrix_since("0.3.0")
def test_stopped_jobs_keep_their_limits_and_members_and_continue(resume, release):
    resume(StoppedJobs, release.read_json("stopped-jobs.json.xz"))


@matrix_since("0.3.0")
def test_calls_rejected_bodies_tool_reads_and_parallel_commands_are_kept(resume, release):
    resume(Rereads, release.read_json("rereads.json.xz"))


@pytest.mark.matrix
@matrix_with("run-without-positions.json")
def test_a_run_from_before_positions_still_gets_none(recent, release, written, tmp_path, cleanup):
    run = release.read_json("run-without-positions.json")
    upstreams = Upstreams(recent, cleanup, tmp_path)
    gateway = upstreams.gateway("gateway", written["config"], run["tenant"]).start()
    write = Write("/guarded/orders/earlier", method="PUT")
    write.send(gateway, Api(recent.urls, run["token"])).raise_for_status()
    assert "ringfence-read-position" not in upstreams.shop.writes[-1].headers


@only("0.1.7")
def test_a_run_that_may_have_read_without_a_record_gets_no_positions(recent, written, tmp_path, cleanup):
    tenant, record = next(iter(written["tenants"].items()))
    upstreams = Upstreams(recent, cleanup, tmp_path)
    gateway = upstreams.gateway(tenant, written["config"], tenant).start()
    orchestrator = Api(recent.urls, record["tokens"]["orchestrator"])
    new, mixed = (orchestrator.call("POST", "/v1/runs", {"name": "new"})["token"] for _ in range(2))

    # A gateway of that release authorizes a read like this.
    read = {"resource": "guarded/a", "route": "GET /a", "despite_unknown": True, "is_tracked": True}
    recent.role("gateway", tenant=tenant).call(
        "POST", "/v1/gateway/read", {"credential": mixed, "request": read}
    )

    for name, token in {"earlier": record["tokens"]["rival"], "mixed": mixed, "new": new}.items():
        Write(f"/guarded/orders/{name}", method="PUT").send(
            gateway, Api(recent.urls, token)
        ).raise_for_status()
        assert ("ringfence-read-position" in upstreams.shop.writes[-1].headers) == (name == "new"), name


@matrix_since("0.1.4")
def test_a_run_is_undone_from_its_recorded_states(resume, release):
    resume(Undos, release.read_json("undos.json.xz"))


@matrix_since("0.1.4")
def test_commits_created_objects_and_copies_keep_their_owners(resume, release):
    resume(Owners, release.read_json("owners.json.xz"))


@matrix_since("0.1.2")
def test_an_unknown_write_settles_after_the_upgrade(unpack_node, written, cleanup):
    cluster = unpack_node("settling.tar.xz")
    cluster.nodes[0].env |= backdated(SOON_AFTER_S)
    upstreams = Upstreams(cluster.start(), cleanup)
    gateway = upstreams.gateway("gateway", written["config"]).start()
    record = json.loads((cluster.directory / "history.json").read_text())
    History(cluster, gateway, upstreams, record).resume_settling()


@matrix_since("0.1.2")
def test_a_tool_digest_accepts_only_the_pinned_definition(make_cluster, written, cleanup):
    cluster = make_cluster(1)
    upstreams = Upstreams(cluster, cleanup)
    # Without the digest, the gateway would accept this definition, because it is the first.
    upstreams.notes.update(tools=[tool | {"description": "Changed."} for tool in TOOLS])
    gateway = upstreams.gateway("gateway", written["config"]).start()
    host = RawHost(f"{gateway.url}/notes/mcp", cluster.run().token, modern=True)
    assert list(host.tools()) == ["read"] and code(host.call("write", path="a")) == "forbidden"
    upstreams.notes.update(tools=TOOLS)
    assert "write" in host.tools()
