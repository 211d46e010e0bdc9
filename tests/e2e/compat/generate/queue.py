"""Writes a node that is killed while leases and jobs wait. In `node.tar.xz`, no timer may fire in a test."""

from contextlib import ExitStack, closing
from pathlib import Path

from harness import Cluster

from ..replication import CONFIG, append_entries, snapshots
from ..waiters import Waiters
from .build import Build
from .files import pack_node, write_json


def write(build: Build, scratch: Path, output: Path) -> None:
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(scratch, build.binaries, 1, CONFIG))).start()
        [node] = cluster.nodes
        tenants = ("snapshot", "snapshot-pools", "snapshot-members", "log", "log-pools", "log-members")
        queues = {tenant: stack.enter_context(closing(Waiters(cluster))) for tenant in tenants}

        queues["snapshot"].leave("snapshot")
        queues["snapshot-pools"].leave_pools("snapshot-pools")
        queues["snapshot-members"].leave_members("snapshot-members")
        append_entries(cluster, cluster.run(), 250)
        node.stop()
        before = snapshots(node)
        node.config["raft.snapshot_every"] = 200_000
        node.start().wait_ready()

        queues["log"].leave("log")
        queues["log-pools"].leave_pools("log-pools")
        queues["log-members"].leave_members("log-members")
        write_json(scratch / "waiters.json", {tenant: queue.save() for tenant, queue in queues.items()})
        node.kill()
    assert before and snapshots(node) == before, "the last queue must be in the log only"
    pack_node(output / "queue.tar.xz", cluster, scratch / "waiters.json")
