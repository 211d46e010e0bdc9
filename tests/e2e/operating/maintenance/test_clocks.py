"""A backup restores whatever a clock has shown, and fences never decrease."""

import re

import pytest

from .cases import cases
from .clock import DAY_S, MONTH_S, offset_of, shifted
from .doctor import Doctor
from .restores import back_up_after_a_wrong_clock, lose_data, next_fence, restore, try_restore

SOURCES = cases("source", "backup", "data directory")


def warns_of_a_clock(messages):
    return bool(re.search(r"(?m)^warning:.*\bclock\b", messages))


@pytest.mark.matrix
@SOURCES
@cases("is_corrected", True, False)
def test_a_clock_that_was_ahead_prevents_no_restore(own, clock, backup, source, is_corrected):
    messages = back_up_after_a_wrong_clock(own, clock, backup, is_corrected)
    issued, directory = next_fence(own), lose_data(own)
    clock.step(0)

    restored = restore(own, backup if source == "backup" else directory)

    assert next_fence(own) > issued
    assert all(offset_of(at) < DAY_S for at in re.findall(r"after (\S+Z)", restored)), restored
    assert [warns_of_a_clock(each) for each in (messages, restored)] == [not is_corrected] * 2


@pytest.mark.matrix
@cases("history", "plain", "fences ahead of the clock")
def test_fences_increase_over_repeated_restores(own, node, clock, backup, tmp_path, history):
    node.env |= clock.env
    earlier, later = tmp_path / "earlier", tmp_path / "later"
    own.start().cli("cluster", "backup", earlier)
    if history != "plain":
        restore(own, earlier, "--fence-above", 1 << 52)
        own.cli("cluster", "backup", earlier)
    clock.step_leader(own, MONTH_S)
    own.cli("cluster", "backup", backup)
    clock.step_leader(own, 0)
    own.cli("cluster", "backup", later)

    fences = [next_fence(own)]
    for hours, source in enumerate([backup, backup, earlier, later], 1):
        restore(own, source, env=shifted(3600 * hours))
        fences.append(next_fence(own))

    assert fences == sorted(set(fences))


@SOURCES
def test_a_clock_that_is_really_behind_needs_a_known_fence(own, backup, source):
    own.start().cli("cluster", "backup", backup)
    directory = lose_data(own)
    origin = backup if source == "backup" else directory
    restore(own, origin)
    issued = next_fence(own)
    lose_data(own)

    rejected = try_restore(own, origin, env=shifted(-DAY_S))
    assert rejected.returncode == 1 and "clock" in rejected.stderr and "--fence-above" in rejected.stderr

    restore(own, origin, "--fence-above", issued, env=shifted(-DAY_S))
    assert next_fence(own) > issued + (1 << 32)


@pytest.mark.long
@pytest.mark.parametrize("is_restored_before", [True, False])
def test_a_clock_between_the_founding_and_the_backup_lowers_no_fence(own, node, backup, is_restored_before):
    node.env = shifted(-MONTH_S)
    own.start().cli("cluster", "backup", backup)
    node.env = {}
    if is_restored_before:
        restore(own, backup)
    else:
        node.stop()
        node.start().wait_ready()
    own.cli("cluster", "backup", backup)
    issued = next_fence(own)
    lose_data(own)

    result = try_restore(own, backup, env=shifted(-DAY_S))

    assert result.returncode == is_restored_before and "clock" in result.stderr
    if is_restored_before:
        restore(own, backup, "--fence-above", 1, env=shifted(-DAY_S))
    else:
        node.start().wait_ready()
    assert next_fence(own) > issued


@pytest.mark.long
@pytest.mark.parametrize("event", ["founding", "restore"])
def test_a_cluster_that_began_under_a_wrong_clock_restores_after_the_correction(
    own, node, clock, backup, event
):
    node.env |= clock.env
    clock.step(MONTH_S if event == "founding" else 0)
    own.start()
    if event == "restore":
        own.cli("cluster", "backup", backup)
        restore(own, backup, env=shifted(MONTH_S))
    clock.step_leader(own, 0)
    own.cli("cluster", "backup", backup)
    issued = next_fence(own)

    restore(own, backup)

    assert next_fence(own) > issued


@pytest.mark.matrix
def test_doctor_reports_the_leaders_wrong_clock_and_a_backup_ignores_it(make_cluster, clock, backup):
    cluster = make_cluster(start=False, config={"raft.heartbeat_ms": 200, "raft.election_ms": 600})
    wrong = cluster.nodes[0]
    wrong.env |= clock.env
    doctor = Doctor.of(cluster.start())
    cluster.cli("cluster", "leader", wrong.id)
    doctor.wait("clocks", "ok")

    clock.step(MONTH_S)
    report = doctor.wait("clocks", "fail", "node 1")
    assert "node 2" not in report and "node 3" not in report
    messages = cluster.cli("cluster", "backup", backup, "--url", wrong.url).stderr
    assert abs(offset_of(re.search(r"taken at ([^\s,]+)", messages)[1])) < DAY_S

    clock.step(0)
    doctor.wait("clocks", "ok")


@pytest.mark.long
@pytest.mark.parametrize("offset_s", [-15, 15, 120, -MONTH_S])
def test_doctor_reports_its_own_clock(own, offset_s):
    status = "warn" if abs(offset_s) < 30 else "fail"
    Doctor.of(own.start(), **shifted(offset_s)).wait("clocks", status, "this machine")


def test_a_backup_on_a_machine_that_is_behind_warns_and_is_kept(cluster, binaries, backup):
    result = binaries.cli("cluster", "backup", backup, env=cluster.cli_env() | shifted(-DAY_S))
    assert warns_of_a_clock(result.stderr) and backup.exists()


def test_backups_with_future_names_do_not_displace_recent_ones(cluster, binaries, tmp_path):
    def rotate(offset_s):
        before = set(tmp_path.iterdir())
        binaries.cli("cluster", "backup", tmp_path, "--keep", 2, env=cluster.cli_env() | shifted(offset_s))
        [new] = set(tmp_path.iterdir()) - before
        return new

    future, first = rotate(MONTH_S), rotate(0)
    assert future.exists()
    assert {first, rotate(0)} == set(tmp_path.iterdir())


@pytest.mark.matrix
def test_a_backup_dated_in_the_past_does_not_lift_fences_above_the_next_restore(
    own, node, clock, backup, tmp_path
):
    node.env |= clock.env
    own.start().cli("cluster", "backup", backup)
    restore(own, backup)
    clock.step(-MONTH_S)
    own.cli("cluster", "backup", misdated := tmp_path / "misdated")
    clock.step(0)

    restore(own, misdated)
    issued = next_fence(own)
    restore(own, backup, env=shifted(3600))

    assert next_fence(own) > issued
