"""Leftovers of a failed backup and of the cluster before a restore."""

import pytest


@pytest.mark.matrix
def test_node_from_before_a_restore_lets_clients_fail_over(make_cluster, binaries, tmp_path):
    cluster = make_cluster()
    old_run, leftover, backup = cluster.run(), cluster.nodes[2], tmp_path / "backup"
    cluster.cli("cluster", "backup", backup)
    for node in cluster.nodes:
        node.stop()
    restored = cluster.new_node()
    binaries.cli("cluster", "restore", backup, "--config", restored.write_config())
    restored.start().wait_ready()
    run = cluster.run()

    leftover.start().wait_listening()

    assert run.at(leftover.url).request("GET", "/v1/leases").status_code == 503
    urls = f"{leftover.url},{restored.url}"
    cluster.cli("lease", "acquire", "--scope", "after/1:exclusive", "--url", urls, token=run.token)
    assert old_run.at(restored.url).send("GET", "/v1/leases").status_code == 401


@pytest.mark.matrix
def test_failed_backup_leaves_only_the_previous_backup(make_cluster, binaries, spawn, tmp_path):
    cluster = make_cluster(1)
    backup = tmp_path / "backups/daily"
    backup.parent.mkdir()
    cluster.cli("cluster", "backup", backup)
    previous = backup.read_bytes()
    run = cluster.run()
    for number in range(40):
        run.acquire(f"item/{number}")

    # A file size limit makes the write fail partway, as a full disk does.
    limited = ["sh", "-c", 'trap "" XFSZ; ulimit -f 1; exec "$@"', "sh"]
    command = spawn(*limited, binaries.ringfence, "cluster", "backup", backup, env=cluster.cli_env())

    assert command.wait() == 1
    assert "File too large" in command.stderr
    assert list(backup.parent.iterdir()) == [backup]
    assert backup.read_bytes() == previous
