"""The slots and job names that one release has used, and that a later one must keep for their principal."""

import httpx

from harness import Api, Cluster

from .workload import Json, lease_request

# A build may hide more arguments than the one that has stored the slot, and must still recognize its retry.
CLAIM = {"resource": "app/user", "action": "create", "command": {"name": "größer", "password": "hunter2"}}


class Names:
    """`use` fills a JSON record, and `resume` checks it. Each name is that of one slot and one job."""

    def __init__(self, cluster: Cluster, record: Json | None = None) -> None:
        self._cluster = cluster
        self.record = record or {
            "tokens": {name: cluster.role("orchestrator", name).token for name in ("owner", "colleague")},
            "operations": {},
        }

    def use(self, name: str) -> None:
        owner = self._api("owner")
        operation = self._claim("owner", name).raise_for_status().json()["id"]
        self.record["operations"][name] = operation
        run = Api(owner.urls, owner.call("POST", "/v1/runs", {"name": name})["token"])
        lease = run.acquire("app/user")["id"]
        run.call("POST", "/v1/operations", CLAIM | {"lease": lease}, f"once-{name}")
        run.call("POST", f"/v1/operations/{operation}/start", {"lease": lease})
        run.call("POST", f"/v1/operations/{operation}/complete", {"state": "succeeded"})
        run.call("DELETE", f"/v1/leases/{lease}")

        path = f"/v1/assignments/{self._assign('owner', name).raise_for_status().json()['id']}"
        worker = Api(owner.urls, owner.call("POST", f"{path}/take", {"strict": True})["token"])
        worker.call("POST", f"{path}/finish", {})

    def resume(self) -> None:
        for name, operation in self.record["operations"].items():
            replayed = self._claim("owner", name).raise_for_status().json()
            assert (replayed["id"], replayed["state"]) == (operation, "succeeded"), replayed
            for foreign in (self._claim("colleague", name), self._assign("colleague", name)):
                assert foreign.status_code == 403 and "owner" in foreign.json()["detail"], foreign.text

    def _claim(self, actor: str, name: str) -> httpx.Response:
        return self._api(actor).send("POST", "/v1/operations", CLAIM, f"once-{name}")

    def _assign(self, actor: str, name: str) -> httpx.Response:
        body = {"job": name, "strict": True, "write_set": lease_request("app/job")["write_set"]}
        return self._api(actor).send("POST", "/v1/assignments", body)

    def _api(self, actor: str) -> Api:
        return Api(self._cluster.urls, self.record["tokens"][actor])
