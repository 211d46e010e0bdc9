"""`GET /v1/cluster/health` on a healthy cluster."""

from harness import Api, wait_until

HEALTH = "/v1/cluster/health"


def test_every_node_reports_all_members(cluster, tenant):
    for node in cluster.nodes:
        reader = tenant.approver.at(node.url)
        wait_until(
            "all nodes are reachable and have caught up",
            lambda reader=reader: [each["lag"] for each in reader.call("GET", HEALTH)["nodes"]] == [0, 0, 0],
        )
        health = reader.call("GET", HEALTH)
        assert (health["node"], health["leader"], health["quorum"]) == (node.id, cluster.leader().id, True)
        assert [each["id"] for each in health["nodes"]] == [1, 2, 3]
        for each in health["nodes"]:
            assert each["voter"] and each["reachable"] and each["version"]
            assert each["max_feature_level"] == health["feature_level"]
            assert each["disk"]["free_bytes"] > 0 and each["disk"]["data_bytes"] > 0
        assert health["capacity"]
        assert all(0 <= table["used"] < table["limit"] for table in health["capacity"])
        assert tenant.name not in str(health)


def test_health_needs_a_credential(cluster):
    assert cluster.nodes[0].get(HEALTH).status_code == 401
    assert Api(cluster.urls, "rfs_unknown").send("GET", HEALTH).status_code == 401


def test_private_metrics_hide_disk_and_capacity_from_tenants(make_cluster):
    cluster = make_cluster(1, config={"metrics.require_token": True})
    admin = cluster.role("admin")
    # The operator reads first, so that a cached response would leak.
    full, limited = cluster.operator.call("GET", HEALTH), admin.call("GET", HEALTH)
    assert full["capacity"] and full["nodes"][0]["disk"]
    assert (limited["capacity"], limited["nodes"][0]["disk"]) == ([], None)
