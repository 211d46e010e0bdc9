"""The current gateway continues the writes of each release's gateway."""

from contextlib import closing

import pytest

from gateway.real.sshd import Sshd
from harness import Api
from harness.gateway import Gateway

from . import ssh
from .releases import matrix_since
from .shop import Write, assert_replays
from .unfinished import Parties, Unfinished

pytestmark = matrix_since("0.1.1")


@pytest.fixture
def sshd(tmp_path):
    with closing(Sshd(tmp_path / "sshd")) as server:
        yield server.start()


@pytest.fixture
def records(release):
    """For each tenant, the gateway's token and writes. A tenant's name says where they are stored."""
    return release.read_json("gateway-writes.json.xz")


@pytest.fixture
def start_gateway(recent, records, shop, sshd, cleanup, tmp_path):
    def start(tenant):
        gateway = Gateway(tmp_path / tenant, recent, "", tenant=tenant)
        gateway.env |= recent.cli_env(records[tenant]["token"]) | recent.nodes[0].env
        ssh.configure(gateway, shop, sshd, cleanup)
        cleanup.callback(gateway.kill)
        return gateway.start()

    return start


def test_old_keys_replay_and_unfinished_writes_finish(recent, expected, records, start_gateway, shop, sshd):
    for tenant, record in records.items():
        gateway, before = start_gateway(tenant), shop.effects
        run, approver = (
            Api(recent.urls, expected["tokens"][tenant][name]) for name in ("holder", "approver")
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
