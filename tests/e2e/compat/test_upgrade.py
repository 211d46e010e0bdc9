"""Rolling upgrade and rollback between the previous release and the current build, under load."""

import pytest

from harness import Api, holds_for, reserve_node_ports, wait_until

from .levels import HOLD, NEWEST_LEVEL, levels, wait_level_raised
from .load import FencingLoad
from .peer_traffic import received_snapshot, recorded_frames, start_recording
from .releases import PREVIOUS
from .replication import CONFIG, ENTRIES_UNTIL_PURGE, append_entries, snapshots, transfer_leadership
from .state import assert_preserved, replay, visible_state
from .targets import TARGETS
from .workload import Workload

# Nodes poll each other's feature levels and state digests once a second.
SEVERAL_POLLS_S = 4
# A test build advertises this many further levels, which stand in for a new one until a change adds it.
LEVELS_AHEAD = "RINGFENCE_LEVELS_AHEAD"


@pytest.fixture
def cluster(make_cluster, old):
    cluster = make_cluster(binaries=old, config=CONFIG, proxied=True)
    wait_until(f"{PREVIOUS} has reached its feature level", lambda: levels(cluster) == {PREVIOUS.level})
    return cluster


@pytest.fixture
def load(cluster, make_service, old):
    target = TARGETS["sqlite"]
    load = FencingLoad(target, make_service(target.example, cluster, binaries=old), cluster.run())
    yield load
    load.close()


def restart(cluster, node, binaries, hold=None):
    if node.running:
        assert node.stop() == 0, node.log
    node.binaries = binaries
    node.config.pop(HOLD, None)
    if hold:
        node.config[HOLD] = hold
    start_recording(node)
    cluster.wait_caught_up(node.start().wait_ready())


def send_snapshot(cluster, leader, follower):
    transfer_leadership(cluster, leader)
    # The leader sometimes still has the entries, and sends those instead.
    for _ in range(3):
        follower.stop()
        append_entries(cluster, cluster.run(), ENTRIES_UNTIL_PURGE)
        restart(cluster, follower, follower.binaries)
        if received_snapshot(follower):
            break
    assert received_snapshot(follower)
    assert cluster.leader() is leader


def write_snapshots(cluster):
    """Replace every retained snapshot on every node."""
    before, run = {node: snapshots(node) for node in cluster.running}, cluster.run()

    def replaced():
        append_entries(cluster, run, 100)
        return all(snapshots(node).isdisjoint(names) for node, names in before.items())

    wait_until("all snapshots are replaced", replaced)


def peer_versions(node):
    return {payload[0] for kind, payload in recorded_frames(node) if kind == "hello"}


def assert_consistent(cluster, workloads):
    """Assert that retries replay, and that all nodes have the same state and audit journal."""
    for workload in workloads:
        # The last node is upgraded last, so the others may show more fields but not fewer.
        *others, last = (visible_state([url], workload.tokens) for url in cluster.urls)
        for other in others:
            assert_preserved(last, other)
        for index, request in enumerate(workload.keyed):
            replay([cluster.urls[index % len(cluster.urls)]], request)

    def agree():
        # `metric` fails if the node has exited, which it does when its state digest differs.
        return not any(node.metric("ringfence_audit_differs") for node in cluster.nodes)

    holds_for("all nodes agree", agree, SEVERAL_POLLS_S)


def test_a_cluster_upgrades_node_by_node(cluster, load, binaries):
    first, second, last = cluster.nodes
    workloads = [Workload(cluster.operator, "before").run()]
    restart(cluster, first, binaries)
    for leader, follower in ((last, first), (first, last)):
        send_snapshot(cluster, leader, follower)
        workloads.append(Workload(cluster.operator.at(follower.url), f"via-{follower.id}").run())
        load.wait_progress()
    assert_consistent(cluster, workloads)

    # Each election now needs the votes of one old and one new node.
    restart(cluster, second, binaries)
    transfer_leadership(cluster, first)
    first.kill()
    load.wait_progress()
    for leader in (second, last, second):
        transfer_leadership(cluster, leader)
        load.wait_progress()
    restart(cluster, first, binaries)
    holds_for("the old node holds the level", lambda: levels(cluster) == {PREVIOUS.level}, SEVERAL_POLLS_S)

    restart(cluster, last, binaries)
    wait_level_raised(cluster)
    workloads.append(Workload(cluster.operator, "after").run())
    load.wait_progress()
    assert_consistent(cluster, workloads)


def test_all_nodes_roll_back_while_one_holds_the_level(cluster, load, old, binaries):
    for node in cluster.nodes:
        restart(cluster, node, binaries, hold=PREVIOUS.level if node.id == 1 else None)
    transfer_leadership(cluster, cluster.nodes[1])
    workloads = [Workload(cluster.operator, "snapshot").run()]
    write_snapshots(cluster)
    workloads.append(Workload(cluster.operator, "log").run())
    assert levels(cluster) == {PREVIOUS.level}
    # A restarted node offers the oldest version until it has applied its log.
    assert [max(peer_versions(node)) for node in cluster.nodes] == [PREVIOUS.peer_version] * 3

    cluster.nodes[0].kill()
    for node in cluster.nodes:
        restart(cluster, node, old)
        load.wait_progress()
    assert levels(cluster) == {PREVIOUS.level}
    assert_consistent(cluster, workloads)


@pytest.mark.parametrize("raised_in", ["log", "snapshot"])
def test_the_old_release_refuses_to_start_once_the_hold_is_lifted(raised_in, cluster, load, old, binaries):
    raised = max(NEWEST_LEVEL, PREVIOUS.level + 1)
    for node in cluster.nodes:
        node.config["raft.snapshot_every"] = 100 if raised_in == "snapshot" else 200_000
        node.env[LEVELS_AHEAD] = str(raised - NEWEST_LEVEL)
        restart(cluster, node, binaries, hold=PREVIOUS.level if node.id == 1 else None)
    holds_for("the level is held", lambda: levels(cluster) == {PREVIOUS.level}, SEVERAL_POLLS_S)
    restart(cluster, cluster.nodes[0], binaries)
    wait_level_raised(cluster, raised)
    # Nodes learn which peer version to offer at their next status poll.
    holds_for("the level stays raised", lambda: min(levels(cluster)) > PREVIOUS.level, SEVERAL_POLLS_S)
    load.wait_progress()
    if raised_in == "snapshot":
        write_snapshots(cluster)

    node = cluster.followers()[0]
    node.stop()
    node.binaries, ahead = old, node.env.pop(LEVELS_AHEAD)
    assert node.start().process.wait() != 0
    reason = node.log.splitlines()[-1]
    assert "feature level" in reason, node.log
    assert "wipe" not in reason, node.log

    node.env[LEVELS_AHEAD] = ahead
    restart(cluster, node, binaries)
    load.wait_progress()
    assert max(peer_versions(node)) >= PREVIOUS.peer_version
    assert_consistent(cluster, [])


def test_a_leader_of_the_old_release_adds_a_new_node(cluster, load, binaries):
    cluster.binaries = binaries
    cluster.wait_caught_up(cluster.add_member())
    load.wait_progress()
    assert_consistent(cluster, [])
    assert levels(cluster) == {PREVIOUS.level}


def test_the_old_release_restores_a_backup_taken_under_the_hold(make_cluster, old, tmp_path):
    held = make_cluster(1, config={HOLD: PREVIOUS.level})
    admin = Workload(held.operator, "default").run().api("admin")
    policies = admin.call("GET", "/v1/policies")
    held.cli("cluster", "backup", tmp_path / "backup")
    held.close()
    node = make_cluster(1, binaries=old, start=False).nodes[0]
    old.cli("cluster", "restore", tmp_path / "backup", "--config", node.write_config(), "--keep-tokens")
    node.start().wait_ready()
    assert_preserved(Api([node.url], admin.token).call("GET", "/v1/policies"), policies)


def test_up_rolls_back_under_the_hold(old, binaries, spawn, tmp_path):
    directory, port = tmp_path / "up", reserve_node_ports(3)
    for runs, (build, *args) in enumerate(
        [(old,), (binaries, "--max-feature-level", PREVIOUS.level), (old,)], 1
    ):
        up = spawn(build.ringfence, "up", "--dir", directory, "--port", port, *args)
        wait_until("up is ready or exits", lambda up=up: "ready" in up.stdout or not up.running)
        assert up.running, up.stderr
        old.cli("run", "create", "marker", "--cluster-dir", directory)
        assert old.cli("run", "list", "--cluster-dir", directory).stdout.count("marker") == runs
        holds_for("up runs", lambda up=up: up.running, SEVERAL_POLLS_S)
        assert up.stop() == 0
