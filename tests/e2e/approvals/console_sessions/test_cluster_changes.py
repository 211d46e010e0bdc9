"""Sessions and cluster health across failures, rotations and restores."""

from harness import wait_until

from .support import CURRENT, open_session, statuses

HEALTH = "/v1/cluster/health"


def wait_health(session, node, description, condition):
    def probe():
        health = session.at(node.url).request("GET", HEALTH).raise_for_status().json()
        return health if condition(health) else None

    return wait_until(description, probe)


def unreachable(health):
    return {node["id"] for node in health["nodes"] if not node["reachable"]}


def test_a_session_survives_lost_nodes_and_health_reports_them(make_cluster):
    cluster = make_cluster()
    leader, (second, survivor) = cluster.leader(), cluster.followers()
    session = open_session(cluster.role("approver").at(leader.url)).at(*cluster.urls)
    ended = open_session(cluster.role("auditor"))
    ended.call("DELETE", CURRENT)

    leader.kill()
    assert statuses(session.at(*cluster.urls)) == {200}
    health = wait_health(
        session,
        survivor,
        "one node is down and there is a new leader",
        lambda health: unreachable(health) == {leader.id} and health["leader"] in (second.id, survivor.id),
    )
    assert health["quorum"]
    [lost] = (node for node in health["nodes"] if node["id"] == leader.id)
    assert (lost["lag"], lost["disk"]) == (None, None)

    second.kill()
    health = wait_health(
        session,
        survivor,
        "two nodes are down and the quorum is lost",
        lambda health: unreachable(health) == {leader.id, second.id} and not health["quorum"],
    )
    assert session.at(survivor.url).request("GET", CURRENT).status_code == 200
    summary = session.at(survivor.url).request("GET", "/v1/summary")
    assert (summary.status_code, summary.json()["error"]) == (503, "no_leader")

    survivor.kill()
    cluster.start()
    assert (statuses(session), statuses(ended)) == ({200}, {401})


def test_rotating_the_operator_token_ends_all_sessions(make_cluster):
    cluster = make_cluster(1)
    operator, code = open_session(cluster.operator), open_session(cluster.operator, link=True)
    approver = open_session(cluster.role("approver"))
    [node] = cluster.nodes
    node.stop()
    assert node.try_start()
    assert operator.send("GET", "/v1/cluster").status_code == 200
    assert statuses(approver) == {200}

    node.stop()
    (cluster.directory / "operator.token").write_text(cluster.operator_token[::-1])
    assert node.try_start()

    assert operator.send("GET", "/v1/cluster").status_code == 401
    assert code.send("POST", "/v1/sessions", {}).status_code == 401
    assert statuses(approver) == {401}


def test_a_restore_ends_sessions_even_if_it_keeps_tokens(make_cluster, binaries, tmp_path):
    cluster, backup = make_cluster(1), tmp_path / "backup"
    approver = cluster.role("approver")
    session, code = open_session(approver), open_session(approver, link=True)
    operator = open_session(cluster.operator)
    cluster.cli("cluster", "backup", backup)
    cluster.nodes[0].stop()

    node = cluster.new_node()
    binaries.cli("cluster", "restore", backup, "--keep-tokens", "--config", node.write_config())
    node.start().wait_ready()

    assert statuses(session.at(node.url)) == {401}
    assert operator.at(node.url).send("GET", "/v1/cluster").status_code == 401
    assert code.at(node.url).send("POST", "/v1/sessions", {}).status_code == 401
    assert statuses(open_session(approver.at(node.url))) == {200}
