"""TypeScript jobs whose retries shuffle, reword, omit, add and undo writes, or that await approval.

Run with `-s` to see the figures.
"""

import json

import pytest

from harness import REPOSITORY, Process


@pytest.fixture
def node(binaries, tmp_path, cleanup):
    """Return a function that runs a file of the TypeScript SDK's tests, and returns its output."""

    def run(file, *args):
        env = {"HOME": str(tmp_path), "RINGFENCE_BIN_DIR": str(binaries.ringfence.parent)}
        process = Process(["node", REPOSITORY / "sdk/typescript/test" / file, *args], tmp_path / "node", env)
        cleanup.callback(process.kill)
        assert process.wait(1800) == 0, process.stdout + process.stderr
        return process.stdout

    return run


@pytest.mark.parametrize(("jobs", "nodes"), [(4, 1), pytest.param(200, 3, marks=pytest.mark.long)])
def test_no_effect_is_skipped_or_repeated(jobs, nodes, node, redis_address):
    figures = json.loads(node("bullmq/orders.js", redis_address, jobs, nodes))
    print(f"\nbullmq: {figures}")

    assert (figures["finished"], figures["violations"]) == (jobs, [])
    assert figures["attempts"] > jobs
    assert figures["killedWorkers"] > jobs // 20
    assert figures["killedLeaders"] == (1 if nodes > 1 else 0)
