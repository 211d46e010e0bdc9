"""Real nodes with default settings at a round trip of 300 ms. The simulator covers other link faults."""

from contextlib import closing

import pytest

from harness import Cluster, wait_until

pytestmark = pytest.mark.matrix

ROUND_TRIP_S = 0.3


def set_round_trip(cluster, seconds):
    for node in cluster.nodes:
        node.proxy.set_round_trip(seconds)


def test_cluster_serves_after_a_sudden_delay_and_names_the_slow_links(make_cluster):
    cluster = make_cluster(proxied=True)
    run = cluster.run()
    assert "is slow: a round trip" not in cluster.cli("doctor").stdout

    set_round_trip(cluster, ROUND_TRIP_S)

    warning = "the link between nodes 1 and 2 is slow"
    wait_until("doctor names the link", lambda: warning in cluster.cli("doctor", check=False).stdout)
    assert cluster.nodes[0].metric('ringfence_peer_round_trip_seconds{peer="2"}') >= ROUND_TRIP_S
    for node in cluster.nodes:
        lease = run.at(node.url).acquire(f"svc/{node.id}")
        assert run.at(node.url).call("GET", f"/v1/leases/{lease['id']}")["state"] == "held"


@pytest.mark.long
def test_cluster_forms_changes_members_and_fails_over(tmp_path, binaries):
    with closing(Cluster(tmp_path, binaries, proxied=True)) as cluster:
        new = cluster.new_node()
        set_round_trip(cluster, ROUND_TRIP_S)
        cluster.nodes.remove(new)
        held = cluster.start().run().acquire("svc/orders")

        members = ",".join(cluster.urls)
        cluster.nodes.append(new)
        new.start().wait_listening()
        cluster.cli("cluster", "add", new.id, new.peer_address, "--url", members)
        cluster.cli("cluster", "leader", new.id)
        assert cluster.leader() is new

        new.kill()
        cluster.leader().wait_ready()
        assert cluster.run().acquire("svc/payments")["fence"] > held["fence"]
