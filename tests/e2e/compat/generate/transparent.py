"""Records histories of the release's transparent gateway."""

from contextlib import ExitStack, closing
from pathlib import Path

from harness import Cluster

from ..transparent.actors import Actors, new_record
from ..transparent.continued_jobs import ContinuedJobs
from ..transparent.guarded_writes import GuardedWrites
from ..transparent.history import History
from ..transparent.jobs import Jobs
from ..transparent.owners import Owners
from ..transparent.protections import Protections
from ..transparent.ready_jobs import ReadyJobs
from ..transparent.rereads import Rereads
from ..transparent.stopped_jobs import StoppedJobs
from ..transparent.undos import Undos
from ..transparent.upstreams import Upstreams
from ..transparent.waiting_jobs import WaitingJobs
from ..workload import Json
from .build import Build
from .files import pack_node, write_json

# The histories besides `History`, by the name of their file.
KINDS: dict[str, type[Actors]] = {
    "protections": Protections,
    "jobs": Jobs,
    "undos": Undos,
    "owners": Owners,
    "waiting-jobs": WaitingJobs,
    "continued-jobs": ContinuedJobs,
    "ready-jobs": ReadyJobs,
    "guarded-writes": GuardedWrites,
    "stopped-jobs": StoppedJobs,
    "rereads": Rereads,
}


class TransparentFixtures:
    """One history of each kind for each tenant."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self.tenants: Json = {}
        self._records: Json = {file: {} for file in KINDS}
        self._cluster, self._upstreams = cluster, Upstreams(cluster, stack)
        self._config = ""

    def run(self, name: str, cluster_url: str | None = None) -> None:
        tenant = f"{name}-transparent"
        self._config = self._config or self._upstreams.new_config(tenant)
        gateway = self._upstreams.gateway(tenant, self._config, tenant)
        if cluster_url:
            gateway.env["RINGFENCE_URL"] = cluster_url
        record = new_record(self._cluster, tenant, name)
        self.tenants[tenant] = History(self._cluster, gateway.start(), self._upstreams, record).leave()
        for file, kind in KINDS.items():
            record = new_record(self._cluster, tenant, f"{file}-{name}")
            self._records[file][tenant] = kind(self._cluster, gateway, self._upstreams, record).leave()
        assert gateway.process.stop() == 0, gateway.log

    def write(self, output: Path) -> None:
        write_json(output / "transparent-writes.json.xz", {"config": self._config, "tenants": self.tenants})
        for file, records in self._records.items():
            write_json(output / f"{file}.json.xz", records)


def write_settling(build: Build, scratch: Path, output: Path) -> None:
    """Write a node that is killed before a write settles. In `node.tar.xz`, no timer may fire in a test."""
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(scratch, build.binaries, 1))).start()
        upstreams = Upstreams(cluster, stack)
        gateway = upstreams.gateway("gateway", upstreams.new_config()).start()
        auditor, record = cluster.role("auditor"), new_record(cluster, "default", "killed")
        write_json(scratch / "history.json", History(cluster, gateway, upstreams, record).leave_settling())
        [operation] = auditor.items("/v1/operations")
        cluster.close()
    assert not operation.get("is_settled"), "the write settled before the node was killed"
    pack_node(output / "settling.tar.xz", cluster, scratch / "history.json")
