"""The current build restores what the previous release wrote during or after a wrong clock."""

import pytest

from operating.maintenance.clock import Clock
from operating.maintenance.restores import back_up_after_a_wrong_clock, lose_data, next_fence, restore


@pytest.mark.parametrize("source", ["backup", "data directory"])
@pytest.mark.parametrize("is_corrected", [True, False], ids=["corrected", "still wrong"])
def test_a_clock_that_was_ahead_prevents_no_restore(
    make_cluster, old, binaries, tmp_path, source, is_corrected
):
    cluster = make_cluster(1, binaries=old, start=False)
    clock, backup = Clock(tmp_path / "clock"), tmp_path / "backup"
    back_up_after_a_wrong_clock(cluster, clock, backup, is_corrected)
    issued, directory = next_fence(cluster), lose_data(cluster)
    clock.step(0)
    cluster.binaries = cluster.nodes[0].binaries = binaries

    restore(cluster, backup if source == "backup" else directory)

    assert next_fence(cluster) > issued
