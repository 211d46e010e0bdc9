"""The quickstart in each README works. The release ran them only from its own packages."""

import os
import re
import sys
from contextlib import closing

import pytest

from docs.pages import blocks
from harness import REPOSITORY

COMMANDS = {"python": [sys.executable, "-c"], "js": ["node", "--input-type=module", "--eval"]}
TAKEOVER = REPOSITORY / "examples/takeover.py"
QUOTES_TAKEOVER = "examples/takeover.py" in (REPOSITORY / "README.md").read_text()


@pytest.mark.parametrize(
    ("directory", "language"), [(".", "python"), ("sdk/python", "python"), ("sdk/typescript", "js")]
)
def test_quickstart(make_cluster, spawn, directory, language):
    if directory == "." and QUOTES_TAKEOVER:
        pytest.skip("the README shows an excerpt of the program that `test_takeover` runs")
    cluster = make_cluster(1)
    env = cluster.cli_env(cluster.role("orchestrator").token)
    source = blocks(f"../{directory}/README.md", language)[0]
    process = spawn(*COMMANDS[language], source, env=env, cwd=REPOSITORY / "sdk/typescript")
    assert process.wait() == 0, process.stderr
    assert re.fullmatch(r"(fence )?\d+\n", process.stdout)


@pytest.mark.skipif(not QUOTES_TAKEOVER, reason="the README has a complete program")
def test_takeover(binaries, spawn, tmp_path):
    from docs.guides.cluster import LocalCluster  # 0.1.1 has no such module.

    path = f"{binaries.ringfence.parent}{os.pathsep}{os.environ['PATH']}"
    with closing(LocalCluster(tmp_path, binaries)) as cluster:
        process = spawn(sys.executable, TAKEOVER, env={"PATH": path, "RINGFENCE_DIR": str(cluster.directory)})
        assert process.wait(120) == 0, process.stderr
    assert process.stdout in blocks("../README.md", "text")
