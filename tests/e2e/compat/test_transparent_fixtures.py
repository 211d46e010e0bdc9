"""The current build honours the reads, writes and tool digests of each release's transparent gateway."""

import json

import pytest

from gateway.tools.hosts import RawHost, code

from .clock import SOON_AFTER_S, backdated
from .levels import HOLD, wait_level_raised
from .releases import since
from .transparent.history import History
from .transparent.upstreams import TOOLS, Upstreams

pytestmark = since("0.1.2")


@pytest.fixture
def written(release):
    """The configuration, and the history of each tenant. A tenant's name says where it is stored."""
    return release.read_json("transparent-writes.json.xz")


@pytest.mark.parametrize(
    "held", [pytest.param(True, marks=pytest.mark.matrix), False], ids=["held", "raised"]
)
def test_keys_replay_and_stale_reads_and_unknown_writes_still_block(held, stored, written, release, cleanup):
    stored.nodes[0].env |= backdated(SOON_AFTER_S)
    if held:
        stored.nodes[0].config[HOLD] = release.level
    upstreams = Upstreams(stored.start(), cleanup)
    if not held:
        wait_level_raised(stored)
    for tenant, record in written["tenants"].items():
        gateway = upstreams.gateway(tenant, written["config"], tenant).start()
        History(stored, gateway, upstreams, record).resume()


def test_an_unknown_write_settles_after_the_upgrade(unpack_node, written, cleanup):
    cluster = unpack_node("settling.tar.xz")
    cluster.nodes[0].env |= backdated(SOON_AFTER_S)
    upstreams = Upstreams(cluster.start(), cleanup)
    gateway = upstreams.gateway("gateway", written["config"]).start()
    record = json.loads((cluster.directory / "history.json").read_text())
    History(cluster, gateway, upstreams, record).resume_settling()


def test_a_tool_digest_accepts_only_the_pinned_definition(make_cluster, written, cleanup):
    cluster = make_cluster(1)
    upstreams = Upstreams(cluster, cleanup)
    # Without the digest, the gateway would accept this definition, because it is the first.
    upstreams.notes.update(tools=[tool | {"description": "Changed."} for tool in TOOLS])
    gateway = upstreams.gateway("gateway", written["config"]).start()
    host = RawHost(f"{gateway.url}/notes/mcp", cluster.run().token, modern=True)
    assert list(host.tools()) == ["read"] and code(host.call("write", path="a")) == "forbidden"
    upstreams.notes.update(tools=TOOLS)
    assert "write" in host.tools()
