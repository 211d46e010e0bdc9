"""`ringfence mcp` as a host's only entry, with the directory of a local cluster and no token."""

from contextlib import closing

import pytest

from harness import LocalCluster, wait_until

from .hosts import CLIENTS, Endpoint, rejection
from .servers import combined, filesystem


class Profile:
    """`ringfence up --gateway`, and the host's entries for it."""

    def __init__(self, binaries, tmp_path, cleanup, config):
        (file := tmp_path / "gateway.toml").write_text(config)
        cluster = cleanup.enter_context(closing(LocalCluster(tmp_path, binaries, "--gateway", str(file))))
        wait_until("the gateway listens", lambda: "listening" in cluster.process.stdout)
        self._program, self._directory = binaries.ringfence, cluster.directory
        self.admin = cluster.role("admin")

    def entry(self, *options):
        command = [self._program, "mcp", "--cluster-dir", self._directory, *options]
        return Endpoint(command=[str(word) for word in command])

    def runs(self, state):
        return self.admin.items("/v1/runs", state=state)


@pytest.fixture
def start(binaries, tmp_path, cleanup):
    return lambda *drafts: Profile(binaries, tmp_path, cleanup, combined(*drafts))


@pytest.fixture
def profile(start, draft, notes):
    return start(draft("notes", filesystem(notes)))


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_a_host_gets_only_the_upstreams_tools_and_a_run_that_ends_with_it(profile, connect, notes, client):
    host = connect(profile.entry(), client)
    assert host.tools().keys() == connect(Endpoint(command=filesystem(notes))).tools().keys()
    host.succeed("write_file", path=str(notes / "plan.txt"), content="mine\n")
    [run], [operation] = profile.runs("active"), profile.admin.items("/v1/operations")
    assert (run["name"], operation["run"], operation["state"]) == ("mcp", run["id"], "succeeded")
    assert (notes / "plan.txt").read_text() == "mine\n"
    host.close()
    wait_until("the run has ended", lambda: run["id"] in [each["id"] for each in profile.runs("ended")], 10)
    assert profile.runs("active") == []


def test_two_hosts_with_the_same_entry_are_two_agents(profile, connect, notes):
    first, second = connect(profile.entry()), connect(profile.entry(), "typescript2-old")
    plan = str(notes / "plan.txt")
    first.succeed("read_text_file", path=plan)
    second.succeed("write_file", path=plan, content="theirs\n")
    assert rejection(first.call("write_file", {"path": plan, "content": "mine\n"})) == "stale_version"
