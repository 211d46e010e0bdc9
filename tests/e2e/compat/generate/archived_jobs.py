"""Writes a node and its backup, with paused and stuck jobs both in the archive and in memory."""

from contextlib import ExitStack, closing
from pathlib import Path

from harness import Cluster

from ..replication import CONFIG
from ..transparent.actors import new_record
from ..transparent.upstreams import Upstreams
from ..transparent.waiting_jobs import WaitingJobs
from ..workload import Json
from .build import Build
from .files import pack_node, write_json

# An ended job moves to the archive once this many others have ended after it.
RECENT_JOBS = 1000


def write(build: Build, scratch: Path, output: Path) -> None:
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(scratch, build.binaries, 1, CONFIG))).start()
        upstreams = Upstreams(cluster, stack)
        gateway = upstreams.gateway("gateway", upstreams.new_config()).start()

        def leave(prefix: str) -> Json:
            return WaitingJobs(cluster, gateway, upstreams, new_record(cluster, "default", prefix)).leave()

        archived = leave("archived")
        _end_other_jobs(cluster)
        assert cluster.nodes[0].metric("ringfence_archived_operations"), "no job has left memory"
        write_json(scratch / "jobs.json", {"archived": archived, "recent": leave("recent")})
        cluster.cli("cluster", "backup", scratch / "cluster.backup")
    pack_node(output / "archived-jobs.tar.xz", cluster, scratch / "jobs.json", scratch / "cluster.backup")


def _end_other_jobs(cluster: Cluster) -> None:
    filler = cluster.role("orchestrator", tenant="filler")
    for number in range(RECENT_JOBS):
        body = {"job": str(number), "strict": True, "write_set": [{"scope": "a/b", "mode": "exclusive"}]}
        job = filler.call("POST", "/v1/assignments", body)["id"]
        filler.call("POST", f"/v1/runs/{job}/end", {"reason": "canceled"})
