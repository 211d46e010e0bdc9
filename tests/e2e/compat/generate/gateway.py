"""Sends writes through the release's gateway, and records what a later gateway needs to retry them."""

from contextlib import ExitStack, closing
from dataclasses import asdict
from pathlib import Path

from gateway.real.sshd import Sshd
from harness import Cluster
from harness.gateway import Gateway, Reply

from .. import ssh
from ..shop import SCOPE, Shop, Write, assert_executes, ordinary_writes, summary
from ..unfinished import Parties
from ..workload import HOUR_MS, Json, Workload
from .files import write_json


class GatewayFixtures:
    """One gateway for each tenant."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self._cluster, self._stack = cluster, stack
        self._shop = stack.enter_context(closing(Shop()))
        self._sshd = stack.enter_context(closing(Sshd(cluster.directory / "sshd"))).start()
        self._tenants: Json = {}

    def run(self, tenant: str, workload: Workload) -> None:
        gateway = Gateway(self._cluster.directory / f"gateway-{tenant}", self._cluster, "", tenant=tenant)
        ssh.configure(gateway, self._shop, self._sshd, self._stack)
        self._stack.callback(gateway.kill)
        gateway.start()
        run = workload.api("holder")
        run.acquire(SCOPE, ttl_ms=HOUR_MS)
        parties = Parties(self._shop, run, workload.api("approver"))

        rejected, command = Write(f"/shop/orders/{tenant}-rejected"), ssh.touch("finished")
        self._shop.next_reply[rejected.effect] = Reply(422, {"message": "out of stock"})
        parties.leave(gateway, "approved", command)
        finished = []
        for write in [*ordinary_writes(tenant), command, rejected]:
            response = write.send(gateway, run)
            if write is not rejected:
                assert_executes(response, write)
            finished.append({"write": asdict(write), "response": summary(response)})
        unfinished = parties.leave_unfinished(gateway, tenant)
        unfinished.append(parties.leave(gateway, "approved", ssh.touch(tenant)))
        self._tenants[tenant] = {
            "token": gateway.api.token,
            "finished": finished,
            "unfinished": [asdict(each) for each in unfinished],
        }

    def write(self, output: Path) -> None:
        write_json(output / "gateway-writes.json.xz", self._tenants)
