"""The quickstart in each SDK's README works. The release ran them only from its own packages."""

import re
import sys

import pytest

from docs.pages import blocks
from harness import REPOSITORY

COMMANDS = {"python": [sys.executable, "-c"], "js": ["node", "--input-type=module", "--eval"]}


@pytest.mark.parametrize(("directory", "language"), [("sdk/python", "python"), ("sdk/typescript", "js")])
def test_quickstart(make_cluster, spawn, directory, language):
    cluster = make_cluster(1)
    env = cluster.cli_env(cluster.role("orchestrator").token)
    source = blocks(f"../{directory}/README.md", language)[0]
    process = spawn(*COMMANDS[language], source, env=env, cwd=REPOSITORY / "sdk/typescript")
    assert process.wait() == 0, process.stderr
    assert re.fullmatch(r"(fence )?\d+\n", process.stdout)
