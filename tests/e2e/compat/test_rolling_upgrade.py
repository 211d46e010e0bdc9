"""The documented upgrade from the previous release, while its gateway, guards, clients and `exec` work."""

import os
import sys

from guard.sql.support import set_rules
from harness import wait_until

from .client_load import LANGUAGES, RULE, ClientLoad
from .freezes import Freezes, leave_freezes
from .levels import levels
from .releases import PREVIOUS
from .replication import transfer_leadership
from .rolling import assert_nodes_agree, lift_hold, replace_node, upgrade_replica
from .sdks import AGENTS
from .shop import assert_replays
from .transparent.actors import new_record
from .transparent.continued_jobs import ContinuedJobs
from .transparent.guarded_writes import GuardedWrites
from .transparent.history import History
from .transparent.jobs import Jobs
from .transparent.load import TransparentLoad
from .transparent.owners import Owners
from .transparent.protections import Protections
from .transparent.ready_jobs import ReadyJobs
from .transparent.rereads import Rereads
from .transparent.stopped_jobs import StoppedJobs
from .transparent.undos import Undos
from .transparent.upstreams import Upstreams
from .transparent.waiting_jobs import WaitingJobs

# Together they have a write that passes and one that is rejected for each of the gateway's checks.
KINDS = [
    History,
    Protections,
    Jobs,
    Undos,
    Owners,
    WaitingJobs,
    ContinuedJobs,
    ReadyJobs,
    GuardedWrites,
    StoppedJobs,
    Rereads,
]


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


def test_no_check_is_lost_and_no_write_is_repeated(
    old_cluster, old, old_source, binaries, postgres, cleanup, spawn, tmp_path
):
    cluster, upstreams = old_cluster, Upstreams(old_cluster, cleanup)
    set_rules(cluster, RULE)
    config, run, records = upstreams.new_config(), cluster.run(), {}
    replicas = [upstreams.gateway(name, config).start() for name in ("first", "second")]
    command = LongExec(cluster, replicas[0], spawn, tmp_path / "home")
    load = TransparentLoad(replicas, run, cluster.run())
    cleanup.callback(load.stop)
    clients = [
        cleanup.enter_context(
            ClientLoad(language, old_source, cluster, replicas[1], upstreams.shop, postgres)
        )
        for language in LANGUAGES
    ]

    def wait_progress():
        for each in (load, command, *clients):
            each.wait_progress()

    def leave(prefix, gateway, kinds=KINDS):
        print(f"writing the history {prefix}", flush=True)
        for kind in kinds:
            record = new_record(cluster, "default", f"{prefix}-{kind.__name__.lower()}")
            records[prefix, kind] = kind(cluster, gateway, upstreams, record).leave()

    def resume(prefix, gateway):
        print(f"checking the history {prefix}", flush=True)
        for kind in KINDS:
            kind(cluster, gateway, upstreams, records.pop((prefix, kind))).resume()

    def replace(node, build):
        replace_node(cluster, node, build)
        wait_progress()

    wait_progress()
    leave("before", replicas[0])
    freezes = leave_freezes(cluster, "before")

    # Both versions apply each kind of command, under a leader of either version.
    one, two, last = *cluster.followers(), cluster.leader()
    replace(one, binaries)
    leave("old-leader", replicas[0], [History])
    freezes |= leave_freezes(cluster, "old-leader", one.url)
    transfer_leadership(cluster, one)
    replace(two, binaries)
    leave("new-leader", replicas[0])
    freezes |= leave_freezes(cluster, "new-leader", last.url)
    assert_nodes_agree(cluster)

    # With only new nodes, the hold still permits a rollback.
    replace(last, binaries)
    leave("held", replicas[0])
    resume("held", replicas[1])
    replace(one, old)
    assert_nodes_agree(cluster)
    assert levels(cluster) == {PREVIOUS.level}
    replace(one, binaries)

    lift_hold(cluster)
    wait_progress()
    resume("before", replicas[1])
    for record in freezes.values():
        Freezes(cluster, record).resume()
    leave("raised", replicas[0])
    resume("raised", replicas[1])

    # The old guards serve on the new schema, and the old gateway continues the work of the new one.
    upgrade_replica(replicas[0], binaries)
    for client in clients:
        client.migrate_database()
    wait_progress()
    leave("mixed", replicas[0])
    resume("mixed", replicas[1])
    for client in clients:
        client.close()
    upgrade_replica(replicas[1], binaries)
    load.wait_progress()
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
