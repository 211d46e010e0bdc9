"""Writes a node with paused and stuck jobs in the archive."""

from contextlib import ExitStack, closing
from pathlib import Path

from harness import Cluster

from ..replication import CONFIG, append_entries
from ..transparent.actors import Actors, new_record
from ..transparent.continued_jobs import ContinuedJobs
from ..transparent.guarded_writes import GuardedWrites
from ..transparent.ready_jobs import ReadyJobs
from ..transparent.stopped_jobs import StoppedJobs
from ..transparent.upstreams import Upstreams
from ..transparent.waiting_jobs import WaitingJobs
from ..workload import Json
from .build import Build
from .files import pack_node, write_json

# By the name of their file.
KINDS: dict[str, type[Actors]] = {
    "jobs": WaitingJobs,
    "continued-jobs": ContinuedJobs,
    "ready-jobs": ReadyJobs,
    "guarded-writes": GuardedWrites,
    "stopped-jobs": StoppedJobs,
}
# A test build then archives a job when it ends, and not after a thousand others that would fill the fixture.
SMALL_CACHE = "RINGFENCE_SMALL_ARCHIVE_CACHE"


def write(build: Build, scratch: Path, output: Path) -> None:
    """Write a node and its backup, with the same jobs in the archive and in memory."""
    with closing(Cluster(scratch, build.binaries, 1, CONFIG)) as cluster:
        [node] = cluster.nodes
        node.env[SMALL_CACHE] = "1"
        cluster.start()
        archived = {name: _leave(cluster, kind, f"{name}-archived") for name, kind in KINDS.items()}
        assert node.metric("ringfence_archived_operations"), (
            "no job has left memory; build with --all-features"
        )

        # The log of those jobs would replay differently without the variable, so a snapshot must cover it.
        append_entries(cluster, cluster.run(), 250)
        node.stop()
        del node.env[SMALL_CACHE]
        node.start().wait_ready()

        for name, kind in KINDS.items():
            records = {"archived": archived[name], "recent": _leave(cluster, kind, f"{name}-recent")}
            write_json(scratch / f"{name}.json", records)
        cluster.cli("cluster", "backup", scratch / "cluster.backup")

    files = [scratch / f"{name}.json" for name in KINDS]
    pack_node(output / "archived-jobs.tar.xz", cluster, *files, scratch / "cluster.backup")


def _leave(cluster: Cluster, kind: type[Actors], prefix: str) -> Json:
    (directory := cluster.directory / prefix).mkdir()
    with ExitStack() as stack:
        upstreams = Upstreams(cluster, stack, directory)
        gateway = upstreams.gateway("gateway", upstreams.new_config()).start()
        return kind(cluster, gateway, upstreams, new_record(cluster, "default", prefix)).leave()
