"""A cluster that is filled once, and then restarted from copies of its data directories."""

import shutil
import uuid
from pathlib import Path
from typing import Any

from harness import Api, Cluster, Node, wait_until
from operating.capacity.history import CLAIM, ENOUGH_TO_EVICT, FILLER, KEY, History, finish_many

from .damage import has_records, is_compressed

BULKY = FILLER | {"command": {"padding": "x" * 60_000}}
EXPORT = "/v1/cluster/audit/export"
# Fewer operations than half a segment holds, so that a truncated segment always loses a sample.
BULKY_STRIDE, FILLER_STRIDE = 25, 1_500


def segments(node: Node, directory: str) -> list[Path]:
    return [file for file in sorted(node.data_dir.glob(f"{directory}/*.wal")) if has_records(file)]


def finish_bulky(api: Api, count: int) -> dict[str, str]:
    """Finish operations of which about 70 fill an archive segment, and return their IDs by key."""
    ids = {}
    for _ in range(count):
        key = str(uuid.uuid4())
        ids[key] = api.call("POST", "/v1/operations", BULKY, key)["id"]
        api.call("POST", f"/v1/operations/{ids[key]}/cancel", {})
    return ids


def sample(ids: dict[str, str], stride: int, claim: Any) -> list[tuple[str, Any, str]]:
    by_age = sorted(ids, key=ids.__getitem__)
    return [(key, claim, ids[key]) for key in by_age[::-stride]]


class Populated:
    """Stopped nodes with several files of every kind, and the facts that must survive their damage."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        history = History(cluster.start(), 0)
        self.owner, self.auditor = history.owner, history.tenant.auditor
        self.operator = cluster.operator
        # The key, request and operation ID of claims of all ages.
        self.claims = [(KEY, CLAIM, history.first["id"])]
        self.claims += sample(finish_bulky(self.owner, 100), BULKY_STRIDE, BULKY)
        self.claims += sample(self._fill_index(), FILLER_STRIDE, FILLER)
        self._fill_log()
        self.claims += sample(finish_many(self.owner, 1), 1, FILLER)
        self.fence = self.next_fence()

        self.reads = {path: api.call("GET", path)["items"] for api, path in self.queries()}
        assert all(self.reads.values())
        self.export = self.operator.send("GET", EXPORT).content.partition(b"\n")[2]
        self._save()

    def _fill_index(self) -> dict[str, str]:
        ids = finish_many(self.owner, ENOUGH_TO_EVICT)
        while not all(any(node.data_dir.glob("archive-index/*/tables/*")) for node in self.cluster.nodes):
            assert len(ids) < 3 * ENOUGH_TO_EVICT, "the archive index was never flushed"
            ids |= finish_many(self.owner, 1_000)
        return ids

    def _fill_log(self) -> None:
        """Retry a large claim, which grows the log but neither the state nor the journals by much."""
        key = str(uuid.uuid4())
        for _ in range(2_000):
            operation = self.owner.call("POST", "/v1/operations", BULKY, key)
            if all(len(segments(node, "log")) >= 3 for node in self.cluster.nodes):
                self.claims.append((key, BULKY, operation["id"]))
                return
        raise AssertionError("the log never had three segments")

    def queries(self) -> list[tuple[Api, str]]:
        audit = [(self.auditor, f"/v1/audit?operation={operation}") for _, _, operation in self.claims]
        return [*audit, (self.owner, f"/v1/operations?resource={CLAIM['resource']}")]

    def _save(self) -> None:
        for node in self.cluster.nodes:
            self.cluster.wait_caught_up(node)
            # The first listing creates the `*.ops` files.
            self.owner.at(node.url).call("GET", f"/v1/operations?resource={CLAIM['resource']}")
            wait_until(f"{node} has two snapshots", lambda node=node: len(snapshots(node)) == 2)  # type: ignore[misc]
            assert int(segments(node, "log")[0].stem) > 1, "the log was not compacted"
        full = [
            file
            for node in self.cluster.nodes
            for name in ("audit", "archive")
            for file in segments(node, name)[:-1]
        ]
        wait_until("the full segments are compressed", lambda: all(map(is_compressed, full)))
        self.cluster.close()
        for node in self.cluster.nodes:
            node.data_dir.rename(self.original(node))

    def original(self, node: Node) -> Path:
        return node.data_dir.with_suffix(".original")

    def reset(self, node: Node) -> None:
        """Give a stopped node its data directory as SIGKILL left it."""
        shutil.rmtree(node.data_dir, ignore_errors=True)
        shutil.copytree(self.original(node), node.data_dir)

    def next_fence(self, *urls: str) -> int:
        owner = self.owner.at(*urls) if urls else self.owner
        run = Api(owner.urls, owner.call("POST", "/v1/runs", {"name": "test"})["token"])
        return int(run.acquire(f"fence/{uuid.uuid4()}")["fence"])


def snapshots(node: Node) -> list[Path]:
    return list(node.data_dir.glob("snapshots/*.snap"))
