"""A minute of the soak, on one node."""

import sys

import pytest

from harness import REPOSITORY


@pytest.mark.long
def test_no_row_is_wrong_and_every_job_ends(spawn, binaries, tmp_path):
    env = {
        "PYTHONPATH": f"{REPOSITORY}/chaos:{REPOSITORY}/tests/e2e",
        "RINGFENCE_BIN_DIR": str(binaries.directory.absolute()),
    }
    options = ["--seed=1", "--nodes=1", "--directory", tmp_path / "run"]
    soak = spawn(sys.executable, "-m", "shop_soak", *options, env=env)
    assert soak.wait(800) == 0, soak.stdout + soak.stderr
