"""A new cluster needs an audit key, because its journal would otherwise store commands in the clear."""

import pytest


@pytest.mark.matrix_except("manual")
@pytest.mark.parametrize(("size", "flags"), [(1, ["--bootstrap"]), (3, [])], ids=["manual", "automatic"])
def test_a_new_cluster_needs_an_audit_key(make_cluster, size, flags):
    nodes = make_cluster(size, start=False, config={"cluster.auto_bootstrap": not flags}).nodes
    for node in nodes:
        key_file = node.config.pop("audit.key_file")
        node.start(*flags)
    assert nodes[0].process.wait() != 0 and "ringfence audit keygen" in nodes[0].log

    for node in nodes:
        node.kill()
        node.config["audit.key_file"] = key_file
        node.start(*flags)
    nodes[0].wait_ready()
