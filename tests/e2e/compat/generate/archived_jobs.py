"""Writes nodes with paused and stuck jobs in the archive."""

from contextlib import ExitStack, closing
from pathlib import Path

from harness import Cluster, wait_until

from ..levels import HOLD
from ..replication import CONFIG, snapshots
from ..transparent.actors import Actors, new_record
from ..transparent.continued_jobs import ContinuedJobs
from ..transparent.upstreams import Upstreams
from ..transparent.waiting_jobs import PAUSED, WaitingJobs
from ..workload import Json
from .build import Build
from .files import pack_node, write_json

# An ended job moves to the archive once this many others have ended after it.
RECENT_JOBS = 1000
# The last level at which the archive does not keep a paused job beyond its retention.
EXPIRING_LEVEL = 12
ARCHIVED = "ringfence_archived_operations"


def write(build: Build, scratch: Path, output: Path) -> None:
    """Write a node and its backup, with the same jobs in the archive and in memory."""
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(scratch, build.binaries, 1, CONFIG))).start()
        waiting = {"archived": _leave(cluster, WaitingJobs, "archived")}
        continued = {"archived": _leave(cluster, ContinuedJobs, "continued-archived")}
        _end_other_jobs(cluster)
        waiting["recent"] = _leave(cluster, WaitingJobs, "recent")
        continued["recent"] = _leave(cluster, ContinuedJobs, "continued-recent")
        cluster.cli("cluster", "backup", scratch / "cluster.backup")

    files = [scratch / name for name in ("jobs.json", "continued-jobs.json", "cluster.backup")]
    write_json(files[0], waiting)
    write_json(files[1], continued)
    pack_node(output / "archived-jobs.tar.xz", cluster, *files)


def write_renewed(build: Build, scratch: Path, output: Path) -> None:
    """Write a node whose log moves archived jobs to the end of the archive.

    The leader does that after a job's retention, and also when the level rises, which takes no week.
    """
    with closing(Cluster(scratch, build.binaries, 1, CONFIG | {HOLD: EXPIRING_LEVEL})) as cluster:
        [node] = cluster.start().nodes
        write_json(scratch / "jobs.json", _leave(cluster, WaitingJobs, "renewed"))
        _end_other_jobs(cluster)
        archived = node.metrics()[ARCHIVED]
        node.stop()

        before = snapshots(node)
        del node.config[HOLD]
        node.config["raft.snapshot_every"] = 200_000
        node.start().wait_ready()
        goal = archived + len(PAUSED)
        wait_until("the jobs are renewed", lambda: node.metrics()[ARCHIVED] > goal)
    assert snapshots(node) == before, "the renewals must be in the log only"
    pack_node(output / "renewed-jobs.tar.xz", cluster, scratch / "jobs.json")


def _leave(cluster: Cluster, kind: type[Actors], prefix: str) -> Json:
    (directory := cluster.directory / prefix).mkdir()
    with ExitStack() as stack:
        upstreams = Upstreams(cluster, stack, directory)
        gateway = upstreams.gateway("gateway", upstreams.new_config()).start()
        return kind(cluster, gateway, upstreams, new_record(cluster, "default", prefix)).leave()


def _end_other_jobs(cluster: Cluster) -> None:
    filler = cluster.role("orchestrator", tenant="filler")
    for number in range(RECENT_JOBS):
        body = {"job": str(number), "strict": True, "write_set": [{"scope": "a/b", "mode": "exclusive"}]}
        job = filler.call("POST", "/v1/assignments", body)["id"]
        filler.call("POST", f"/v1/runs/{job}/end", {"reason": "canceled"})
    assert cluster.nodes[0].metric(ARCHIVED), "no job has left memory"
