"""The backups of earlier releases, and backups whose checksums hide that they cannot be restored."""

import time

import pytest

from approvals.rules.tenant import Run, Tenant
from compat.releases import RELEASES, matrix_since
from harness import wait_until
from harness.gateway import Reply

from .backup_file import BackupFile
from .clock import MONTH_S
from .doctor import Doctor
from .metrics import metric
from .restores import restore


@pytest.mark.matrix
@matrix_since("0.1.0")
def test_a_released_backup_restores_with_a_future_date(own, backup, release):
    file = BackupFile.decode(release.read_bytes("cluster.backup"))
    now_s = int(time.time())
    file.metadata["taken_unix_ms"] = (now_s + MONTH_S) * 1000
    backup.write_bytes(file.encode())

    assert "clock" in restore(own, backup)
    assert now_s <= int(Run(Tenant(own)).acquire().lease["fence"]) >> 20 < now_s + 3600


@pytest.mark.parametrize("damage", ["none", "state", "archive"])
def test_only_a_restorable_backup_replaces_the_previous_one(binaries, upstream, backup, damage):
    file = BackupFile.decode(RELEASES[-1].read_bytes("cluster.backup"))
    if damage == "state":
        file.metadata["state_bytes"], file.data = 100, file.data[:100]
    elif damage == "archive":
        file.data += b"\x04\0\0\0junk"
    upstream.default = Reply(200, file.encode(), {"Content-Type": "application/octet-stream"})
    backup.write_bytes(b"previous")

    result = binaries.cli("cluster", "backup", backup, "--url", upstream.url, "--token", "dummy", check=False)

    is_intact = damage == "none"
    assert (result.returncode == 0, ", verified" in result.stderr) == (is_intact, is_intact), result.stderr
    assert backup.read_bytes() == (upstream.default.body if is_intact else b"previous")


@pytest.mark.long
def test_doctor_warns_of_a_day_without_a_backup(own, node, clock, backup):
    node.env |= clock.env
    doctor = Doctor.of(own.start(), **clock.env)
    assert metric(node, "last_backup_timestamp_seconds") == 0
    clock.step(27 * 3600)
    doctor.wait("backups", "warn", "cluster backup")

    own.cli("cluster", "backup", backup)
    doctor.wait("backups", "ok")
    taken = wait_until("the gauge is set", lambda: metric(node, "last_backup_timestamp_seconds"))
    node.kill()
    clock.step((27 + 25) * 3600)
    assert metric(node.start().wait_ready(), "last_backup_timestamp_seconds") == pytest.approx(taken, abs=1)
    doctor.wait("backups", "ok")

    clock.step((27 + 27) * 3600)
    doctor.wait("backups", "warn")


@pytest.mark.long
def test_a_backup_under_a_wrong_clock_hides_no_later_gap(own, node, clock, backup):
    node.env |= clock.env
    doctor = Doctor.of(own.start(), **clock.env)
    clock.step(MONTH_S)
    own.cli("cluster", "backup", backup)
    doctor.wait("backups", "ok")
    clock.step(27 * 3600)
    doctor.wait("backups", "warn")


def test_backups_of_a_new_cluster_do_not_displace_the_last_one_of_the_old(cluster, own, tmp_path):
    directory = tmp_path / "backups"
    cluster.cli("cluster", "backup", directory, "--keep", 1)
    [old] = directory.iterdir()
    own.start()
    for _ in range(2):
        assert "warning" in own.cli("cluster", "backup", directory, "--keep", 1).stderr
    assert old.exists() and len(list(directory.iterdir())) == 2
