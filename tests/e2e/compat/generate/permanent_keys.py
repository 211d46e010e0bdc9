"""Writes a node and its backup, with permanent keys on disk and in memory."""

from contextlib import closing
from pathlib import Path

from harness import Cluster
from operating.capacity.history import finish_many

from ..names import Names
from ..replication import CONFIG, append_entries, snapshots
from .archived_jobs import SMALL_CACHE
from .build import Build
from .compressed import RECENT_OPERATIONS
from .files import pack_node, write_json

# With `SMALL_CACHE`, memory keeps this many permanent keys.
CACHED_KEYS = 400


def write(build: Build, scratch: Path, output: Path) -> None:
    with closing(Cluster(scratch, build.binaries, 1, CONFIG)) as cluster:
        [node] = cluster.nodes
        node.env[SMALL_CACHE] = "1"
        names, filler = Names(cluster.start()), cluster.role("orchestrator", tenant="filler")

        names.use("on-disk")
        finish_many(filler, CACHED_KEYS + 1, "once-")
        names.use("cached")
        finish_many(filler, RECENT_OPERATIONS)

        # That log would replay differently without the variable, so a snapshot must cover it.
        append_entries(cluster, cluster.run(), 250)
        node.stop()
        before = snapshots(node)
        del node.env[SMALL_CACHE]
        node.config["raft.snapshot_every"] = 200_000
        node.start().wait_ready()

        # These entries carry the results of searches on disk.
        names.use("recent")
        names.resume()
        cluster.cli("cluster", "backup", scratch / "cluster.backup")
        node.kill()
    assert snapshots(node) == before, "the last name must be in the log only"
    write_json(scratch / "names.json", names.record)
    pack_node(output / "permanent-keys.tar.xz", cluster, scratch / "names.json", scratch / "cluster.backup")
