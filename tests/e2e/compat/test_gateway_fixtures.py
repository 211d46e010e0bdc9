"""The current gateway continues the writes of each release's gateway."""

import json
from contextlib import closing

import pytest

from gateway.real.sshd import Sshd
from harness import Api
from harness.gateway import Gateway

from . import ssh
from .clock import SOON_AFTER_S, backdated
from .levels import HOLD, wait_level_raised
from .mcp import Mcp
from .releases import since
from .shop import Write, assert_replays
from .unfinished import Parties, Unfinished

pytestmark = since("0.1.1")


@pytest.fixture
def sshd(tmp_path):
    with closing(Sshd(tmp_path / "sshd")) as server:
        yield server.start()


@pytest.fixture
def records(release):
    """For each tenant, the gateway's token and writes. A tenant's name says where they are stored."""
    return release.read_json("gateway-writes.json.xz")


@pytest.fixture
def start_gateway(stored, records, shop, sshd, cleanup, tmp_path):
    stored.nodes[0].env |= backdated(SOON_AFTER_S)

    def start(tenant):
        gateway = Gateway(tmp_path / tenant, stored, "", tenant=tenant)
        gateway.env |= stored.cli_env(records[tenant]["token"]) | stored.nodes[0].env
        ssh.configure(gateway, shop, sshd, cleanup)
        cleanup.callback(gateway.kill)
        return gateway.start()

    return start


@pytest.mark.parametrize(
    "held", [pytest.param(True, marks=pytest.mark.matrix), False], ids=["held", "raised"]
)
def test_old_keys_replay_and_unfinished_writes_finish(
    held, stored, expected, records, start_gateway, shop, sshd, release
):
    if held:
        stored.nodes[0].config[HOLD] = release.level
    stored.start()
    if not held:
        wait_level_raised(stored)
    for tenant, record in records.items():
        gateway, before = start_gateway(tenant), shop.effects
        run, approver = (
            Api(stored.urls, expected["tokens"][tenant][name]) for name in ("holder", "approver")
        )
        for each in record["finished"]:
            write = Write(**each["write"])
            assert_replays(write.send(gateway, run), each["response"], write)
            if "/refunds/" in write.path:
                # Only the business key can find the operation.
                assert_replays(write.with_new_key().send(gateway, run), each["response"], write)
        assert shop.effects == before

        unfinished = [Unfinished(**each | {"write": Write(**each["write"])}) for each in record["unfinished"]]
        for each in unfinished:
            Parties(shop, run, approver).finish(gateway, each)
        sent = [
            each.write
            for each in unfinished
            if each.state != "unknown" and not each.write.path.startswith("/web/")
        ]
        assert shop.effects - before == {write.effect: 1 for write in sent}
    assert {file.name for file in sshd.home.iterdir()} == set(records)


def test_mcp_replays_the_gateway_keys_in_its_intent_store(
    stored, expected, start_gateway, shop, binaries, release, tmp_path
):
    first = json.loads((release.unpack("mcp-gateway-intents.tar.xz", tmp_path) / "results.json").read_text())
    run = Api(stored.start().urls, expected["tokens"]["default"]["holder"])
    with closing(Mcp(binaries, run, tmp_path / "intents", start_gateway("default").url)) as mcp:
        for before, after in zip(first, mcp.write_through_gateway(), strict=True):
            assert after["outcome"] == "replayed", after
            assert all(after[name] == before[name] for name in ("operation", "status", "body")), after
    assert shop.requests == []
