"""Each incident of the nodes fires its alerts and no others, and its remedy clears them."""

import os
import shutil
import signal
import subprocess
import time
import uuid
from pathlib import Path

import pytest

from approvals.rules.tenant import Run
from compat.clock import backdated
from gateway.real.support import program
from harness import wait_until

from .testbed import repeating, restart

pytestmark = pytest.mark.long
# Accelerated, a restart or an election can outlast the minute that these alerts wait.
INTERRUPTION = ["RingfenceNodeDown", "RingfenceNoLeader", "RingfenceQuorumLost"]


def writing(site):
    run = Run(site.tenant).api
    return repeating(lambda: run.acquire(f"load/{uuid.uuid4()}"), 0.3)


def test_target_is_missing(scenario):
    with scenario(3) as site:
        alerts = site.start()
        site.prometheus.scrape({name: site.targets[name] for name in ("node-1", "node-2")})
        alerts.fires("RingfenceNotScraped")
        site.prometheus.scrape(site.targets)


def test_voter_and_learner_are_down(scenario):
    with scenario(3) as site:
        alerts = site.start(speed=15)
        voter = site.cluster.followers()[0]
        site.add(learner := site.new_node().start(), "--learner")
        voter.kill()
        learner.kill()
        with writing(site):
            alerts.fires("RingfenceNodeDown")
        voter.start()
        learner.start()


def test_quorum_is_lost(scenario):
    with scenario(3) as site:
        alerts = site.start(speed=15)
        survivor, follower = site.cluster.followers()
        stopped = [site.cluster.leader(), follower]
        for node in stopped:
            node.kill()
        with repeating(lambda: site.tenant.auditor.at(survivor.url).request("GET", "/v1/leases"), 0.3):
            alerts.fires(*INTERRUPTION, "RingfenceServerErrors")
        for node in stopped:
            node.start()


def test_follower_is_partitioned(scenario):
    with scenario(3) as site:
        alerts = site.start()
        follower = site.cluster.followers()[-1]
        with writing(site):
            follower.proxy.cut()
            alerts.fires("RingfenceNodeBehind", maybe=["RingfenceNoLeader"])
            follower.proxy.heal()


def test_leaders_keep_stalling(scenario):
    def stall_leader():
        leader, followers = site.cluster.leader(), site.cluster.followers()
        os.kill(leader.process.pid, signal.SIGSTOP)
        wait_until("another node leads", lambda: any(n.metric("ringfence_raft_leader") for n in followers))
        os.kill(leader.process.pid, signal.SIGCONT)

    with scenario(3) as site:
        alerts = site.start(speed=15)
        with repeating(stall_leader, 2):
            alerts.fires("RingfenceFrequentElections", maybe=INTERRUPTION)


def test_node_crashes_every_minute(scenario):
    def crash():
        node.kill()
        node.start().wait_ready()
        alerts.pass_minutes(1)

    with scenario(3) as site:
        alerts = site.start()
        node = site.cluster.followers()[0]
        with repeating(crash):
            alerts.fires("RingfenceNodeRestarting", maybe=["RingfenceNodeDown"])


def test_old_node_survives_a_restore(scenario, tmp_path):
    with scenario(1) as site:
        alerts = site.start()
        old, new = site.cluster.leader(), site.new_node()
        site.cluster.cli("cluster", "backup", tmp_path / "backup")
        site.binaries.cli("cluster", "restore", tmp_path / "backup", "--config", new.write_config())
        new.start()
        alerts.fires("RingfenceMultipleLeaders", maybe=[*INTERRUPTION, "RingfenceNodeBehind"])
        old.stop()
        site.forget(old)


def test_all_data_is_lost(scenario):
    with scenario(3) as site:
        nodes = site.cluster.nodes
        for node in nodes:
            node.config["cluster.auto_bootstrap"] = True
        alerts = site.start()
        for node in nodes:
            node.kill()
            node.data_dir.rename(node.data_dir.with_suffix(".unmounted"))
        for node in nodes:
            node.start()
        alerts.fires("RingfenceClusterReplaced", maybe=INTERRUPTION)
        for node in nodes:
            node.kill()
            shutil.rmtree(node.data_dir)
            node.data_dir.with_suffix(".unmounted").rename(node.data_dir)
        for node in nodes:
            node.start()


def test_node_is_rolled_back(scenario, tmp_path):
    with scenario(3) as site:
        alerts = site.start()
        node = site.cluster.followers()[0]
        node.stop()
        copy = shutil.copytree(node.data_dir, tmp_path / "copy")
        node.start().wait_ready()
        Run(site.tenant).acquire()
        site.cluster.wait_caught_up(node)
        node.kill()
        shutil.rmtree(node.data_dir)
        copy.rename(node.data_dir)
        node.start()
        alerts.fires("RingfenceNodeRolledBack", maybe=[*INTERRUPTION, "RingfenceNodeBehind"])
        node.stop()
        site.cluster.cli("cluster", "remove", node.id)
        site.add(site.new_node(replaces=node).start())


def test_journal_cannot_be_fetched(scenario):
    with scenario(3) as site:
        for node in site.cluster.nodes:
            node.config["raft.snapshot_every"] = 100
        alerts = site.start()
        node, *peers = site.cluster.nodes
        run = Run(site.tenant)
        for number in range(300):
            run.acquire(f"load/{number}")
        for each in site.cluster.nodes:
            each.stop()
        shutil.rmtree(node.data_dir / "audit")
        node.start()
        alerts.fires("RingfenceJournalIncomplete", maybe=INTERRUPTION)
        for peer in peers:
            peer.start()


def test_node_has_other_settings_and_keys(scenario, tmp_path):
    with scenario(3) as site:
        alerts = site.start()
        node = site.cluster.followers()[0]
        site.binaries.cli("cluster", "keygen", tmp_path / "other.pem")
        original = node.config
        node.config = original | {"signing.key_files": ["other.pem"], "console.session_hours": 1}
        restart(node)
        alerts.fires("RingfenceSigningKeyMismatch", "RingfenceSettingsDiffer", maybe=["RingfenceNodeDown"])
        node.config = original
        restart(node)


def test_certificate_expires_and_its_renewal_is_unusable(scenario, tmp_path):
    with scenario(1) as site:
        alerts = site.start()
        [node] = site.cluster.nodes
        site.install_certificate(node, days=13)
        alerts.fires("RingfenceCertificateExpiring")
        (tmp_path / "node-1.pem").write_text("truncated")
        alerts.pass_minutes(12)
        alerts.fires("RingfenceCertificateReloadFailed")
        site.install_certificate(node, days=15)


def test_backups_stop(scenario, tmp_path):
    with scenario(1) as site:
        [node] = site.cluster.nodes
        node.env = backdated(int(time.time()) - 27 * 3600)
        node.config = {key: value for key, value in node.config.items() if not key.startswith("tls.")}
        site.cluster.start().cli("cluster", "backup", tmp_path / "backup")
        node.stop()
        node.env = {}
        alerts = site.start(active=["RingfenceBackupMissing"])
        alerts.pass_minutes(5)
        alerts.fires("RingfenceBackupMissing")
        site.cluster.cli("cluster", "backup", tmp_path / "backup")


def test_disk_fills(scenario):
    if subprocess.run(["unshare", "-rm", "true"], capture_output=True, check=False).returncode:
        pytest.skip("mounting a tmpfs needs root or user namespaces")

    def leave_free(size):
        with (volume / f"filler-{size}").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(volume).free - size)

    with scenario(1) as site:
        [node] = site.cluster.nodes
        node.data_dir.mkdir()
        mount = 'mount -t tmpfs -o size=1200m,mode=700 tmpfs "$0" && exec "$@"'
        node.binaries = site.wrapped(f"""exec unshare -rm sh -c '{mount}' "{node.data_dir}" "$@" """)
        alerts = site.start()
        volume = Path(f"/proc/{node.process.pid}/root{node.data_dir}")
        leave_free(900_000_000)
        alerts.fires("RingfenceDiskFilling")
        leave_free(1_000_000)
        alerts.fires("RingfenceDiskFull")
        for file in volume.glob("filler-*"):
            file.unlink()


def test_disk_is_slow(scenario):
    with scenario(1) as site:
        alerts = site.start()
        [node] = site.cluster.nodes
        delay = "-f --seccomp-bpf -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit=200ms"
        node.binaries = site.wrapped(f'exec "{program("strace", "strace")}" -D {delay} "$@"')
        restart(node)
        with writing(site):
            alerts.fires("RingfenceDiskSlow", maybe=INTERRUPTION)
        node.binaries = site.binaries
        restart(node)


def test_log_cannot_be_written(scenario):
    with scenario(1) as site:
        alerts = site.start()
        [node] = site.cluster.nodes
        node.binaries = site.wrapped('exec "$@" 2>/dev/full')
        restart(node)
        alerts.fires("RingfenceLogLinesDropped", maybe=INTERRUPTION)
        node.binaries = site.binaries
        restart(node)
