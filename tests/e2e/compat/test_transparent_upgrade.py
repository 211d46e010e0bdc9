"""A three-node cluster and its transparent gateway upgrade in place, under load and a running `exec`."""

import os
import sys

import pytest

from harness import wait_until

from .levels import levels, wait_level_raised
from .releases import since
from .replication import transfer_leadership
from .rolling import assert_nodes_agree, upgrade_node, upgrade_replica
from .sdks import AGENTS
from .shop import assert_replays
from .transparent.actors import new_record
from .transparent.continued_jobs import ContinuedJobs
from .transparent.guarded_writes import GuardedWrites
from .transparent.history import History
from .transparent.jobs import StrictJobs
from .transparent.load import TransparentLoad
from .transparent.owners import Owners
from .transparent.protections import Protections
from .transparent.ready_jobs import ReadyJobs
from .transparent.undos import Undos
from .transparent.upstreams import Upstreams
from .transparent.waiting_jobs import WaitingJobs

# The feature level that each kind of history needs.
KINDS = {
    History: 9,
    Protections: 10,
    StrictJobs: 11,
    Undos: 11,
    Owners: 11,
    WaitingJobs: 12,
    ContinuedJobs: 13,
    ReadyJobs: 14,
    GuardedWrites: 15,
}


class LongExec:
    """The release's `exec --once`, whose command writes under a lease with the default TTL."""

    def __init__(self, cluster, gateway, spawn, home):
        home.mkdir()
        self._spawn, self._stop_file = spawn, home / "stop"
        self._orchestrator = cluster.role("orchestrator", "exec")
        env = {"HOME": home, "PATH": os.environ["PATH"], "RINGFENCE_GATEWAY_URL": gateway.url}
        env |= cluster.cli_env(self._orchestrator.token)
        self._env = ["env", "-i", "-C", home, *(f"{name}={value}" for name, value in env.items())]
        self._process = self._start(cluster.binaries)

    def _start(self, binaries):
        options = ["--once", "long", "--scope", "docs/pages/exec/**=deploy,put"]
        command = [sys.executable, AGENTS / "writer.py", self._stop_file]
        return self._spawn(*self._env, binaries.ringfence, "exec", *options, "--", *command)

    @property
    def writes(self):
        return self._process.stdout.count("\n")

    def wait_progress(self):
        goal = self.writes + 2
        wait_until("the command writes", lambda: self.writes >= goal or not self._process.running)
        assert self._process.running, self._process.stderr

    def finish(self):
        self._stop_file.touch()
        # The command retries all its writes, and has made more of them on a slow machine.
        assert self._process.wait(60 + self.writes) == 0, self._process.stderr

    def assert_does_not_run_again(self, binaries):
        self._stop_file.unlink()
        again = self._start(binaries)
        assert (again.wait(), again.stdout) == (0, ""), again.stderr


@since("0.1.2")
@pytest.mark.parametrize("first", ["nodes", "gateways"])
def test_reads_keys_and_a_running_exec_survive_an_upgrade_under_load(
    first, old_cluster, binaries, release, cleanup, spawn, tmp_path
):
    cluster, upstreams = old_cluster, Upstreams(old_cluster, cleanup)
    config, run, records = upstreams.new_config(), cluster.run(), {}
    kinds = [kind for kind, level in KINDS.items() if level <= release.level]
    replicas = [upstreams.gateway(name, config).start() for name in ("first", "second")]
    command = LongExec(cluster, replicas[0], spawn, tmp_path / "home")
    load = TransparentLoad(replicas, run, cluster.run())
    cleanup.callback(load.stop)

    def wait_progress():
        load.wait_progress()
        command.wait_progress()

    def leave_history(prefix, kinds=kinds):
        print(f"writing the history {prefix}", flush=True)
        for kind in kinds:
            record = new_record(cluster, "default", f"{prefix}-{kind.__name__.lower()}")
            records[prefix, kind] = kind(cluster, replicas[0], upstreams, record).leave()

    def upgrade_nodes():
        one, two, last = *cluster.followers(), cluster.leader()
        upgrade_node(cluster, one, binaries)
        wait_progress()
        # Both versions apply each kind of rejection, under a leader of either version.
        leave_history("old-leader", [History])
        transfer_leadership(cluster, one)
        upgrade_node(cluster, two, binaries)
        wait_progress()
        leave_history("new-leader")
        assert_nodes_agree(cluster)
        assert levels(cluster) == {release.level}
        transfer_leadership(cluster, last)
        upgrade_node(cluster, last, binaries)
        wait_level_raised(cluster)
        wait_progress()
        leave_history("raised", [History])

    def upgrade_gateways():
        upgrade_replica(replicas[0], binaries)
        wait_progress()
        # The old replica continues the work of the new one.
        leave_history("mixed")
        for kind in kinds:
            kind(cluster, replicas[1], upstreams, records.pop(("mixed", kind))).resume()
        upgrade_replica(replicas[1], binaries)
        wait_progress()

    wait_progress()
    leave_history("before")
    for step in (upgrade_nodes, upgrade_gateways)[:: 1 if first == "nodes" else -1]:
        step()
    load.stop()
    command.finish()
    command.assert_does_not_run_again(binaries)

    for (_, kind), record in records.items():
        kind(cluster, replicas[1], upstreams, record).resume()
    for number, (write, response) in enumerate(load.acknowledged):
        assert_replays(write.send(replicas[number % 2], run), response, write)
    effects = upstreams.shop.effects
    assert {effects[write.effect] for write, _ in load.acknowledged} == {1}
    fences = [each.headers["ringfence-fence"] for each in upstreams.shop.writes if "/exec/" in each.path]
    assert fences == fences[:1] * command.writes
    assert_nodes_agree(cluster)
