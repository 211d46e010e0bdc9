"""A node without a quorum ends its streams, so that clients fail over."""

import time

import pytest

from harness import wait_until
from harness.api import HTTP

# Below the 40 s after which a client abandons a silent stream by itself.
END_TIMEOUT_S = 25


@pytest.mark.parametrize("role", ["leader", pytest.param("follower", marks=pytest.mark.matrix)])
def test_node_without_quorum_ends_and_refuses_streams(make_cluster, cleanup, role):
    cluster = make_cluster()
    readers = {"/v1/watch": cluster.role("orchestrator"), "/v1/fences": cluster.role("target")}
    survivor = cluster.leader() if role == "leader" else cluster.followers()[0]
    peers = [node for node in cluster.nodes if node is not survivor]
    revision = cluster.operator.call("GET", "/v1/cluster")["revision"]

    def open_stream(path, **params):
        stream = HTTP.stream("GET", survivor.url + path, params=params, headers=readers[path].headers)
        return cleanup.enter_context(stream)

    streams = [open_stream(path).raise_for_status() for path in readers]
    for peer in peers:
        peer.kill()

    deadline = time.monotonic() + END_TIMEOUT_S
    for stream in streams:
        for _ in stream.iter_bytes():
            assert time.monotonic() < deadline, f"{stream.url.path} is still open"
    for path in readers:
        assert open_stream(path).status_code == 503
        assert open_stream(path, after=revision).status_code == 503

    peers[0].start()
    wait_until("streams are served again", lambda: all(open_stream(path).is_success for path in readers))


@pytest.mark.matrix
def test_watch_command_fails_over_without_losing_events(make_cluster, binaries, spawn):
    cluster = make_cluster(proxied=True)
    run, reader = cluster.run(), cluster.role("orchestrator")
    watch = spawn(binaries.ringfence, "watch", env=cluster.cli_env(reader.token))
    wait_until("the watch is connected", lambda: "(watching)" in watch.stderr)
    [isolated] = wait_until(
        "a node counts the stream",
        lambda: [node for node in cluster.nodes if node.metric("ringfence_streams")],
    )
    healthy = [node for node in cluster.nodes if node is not isolated]
    cluster.cli("cluster", "leader", healthy[0].id)
    before = run.acquire("before/1")
    wait_until("the first event arrives", lambda: before["id"] in watch.stdout)

    isolated.proxy.cut()
    after = run.at(*(node.url for node in healthy)).acquire("after/1")

    wait_until("the second event arrives", lambda: after["id"] in watch.stdout, END_TIMEOUT_S)
    assert watch.stdout.count(before["id"]) == 1
