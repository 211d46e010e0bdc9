"""A minute of the soak."""

import sys

from harness import REPOSITORY


def test_no_row_is_wrong_and_every_job_ends(spawn, binaries, tmp_path):
    env = {
        "PYTHONPATH": f"{REPOSITORY}/chaos:{REPOSITORY}/tests/e2e",
        "RINGFENCE_BIN_DIR": str(binaries.directory.absolute()),
    }
    soak = spawn(sys.executable, "-m", "shop_soak", "--seed=1", "--directory", tmp_path / "run", env=env)
    assert soak.wait(800) == 0, soak.stdout + soak.stderr
