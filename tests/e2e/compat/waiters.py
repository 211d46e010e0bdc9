"""The leases and jobs that wait in one release's queue, and that a later one must serve in the same order."""

import threading
import uuid
from contextlib import suppress
from functools import partial
from typing import Any

import httpx

from harness import Api, Cluster, wait_until
from harness.api import HTTP

from .state import assert_preserved, stable
from .workload import HOUR_MS, Json, lease_request

WAIT_MS = 300_000
# The waiters that are granted together. `behind` conflicts with no holder, but only with earlier waiters.
ORDER = [["first"], ["reader-1", "reader-2"], ["job"], ["subtree"], ["behind"], ["continued"]]
POOL_ORDER = [["first"], ["with-fixed"], ["job"]]
MEMBERS_ORDER = [["several"], ["single", "job"]]


class Waiters:
    """The queue of one tenant. `leave` fills a JSON record, and `resume` checks it.

    A waiter leaves the queue 1.5 seconds after its client, so threads resend the requests until `close`.
    """

    def __init__(self, cluster: Cluster, record: Json | None = None) -> None:
        self._cluster, self._urls = cluster, [node.url for node in cluster.nodes]
        self._record = record or {"tokens": {}, "runs": {}, "requests": {}, "leases": {}}
        self._closed = threading.Event()
        self._responses: dict[str, str] = {}
        for request in self._record["requests"].values():
            self._keep_asking(request)

    @property
    def _order(self) -> Any:
        return self._record.get("order", ORDER)

    def close(self) -> None:
        self._closed.set()

    def leave(self, tenant: str) -> None:
        self._create_tenant(tenant)
        self._grant_despite_a_new_rule()
        self._resolve_a_cycle_of_break_glass()

        paused = self._pause_job("continued", "app/queue/b")
        self._hold("holder", "app/queue/a")
        self._wait_for_lease("first", "app/queue/a", purpose="roll out", stall_ms=HOUR_MS, lock_delay_ms=100)
        self._cancel_a_waiter()
        for name in ("reader-1", "reader-2"):
            self._wait_for_lease(name, "app/queue/a", mode="shared")
        self._wait("job", "orchestrator", "/v1/assignments", self._job("job", "app/queue/a"))
        self._wait_for_lease("subtree", "app/queue/**")
        self._wait_for_lease("behind", "app/queue/b")
        self._wait("continued", "orchestrator", f"/v1/assignments/{paused}/continue", {})

    def leave_pools(self, tenant: str) -> None:
        """All wait for a pool of two, whose other member stays held."""
        self._create_tenant(tenant)
        self._record["order"] = POOL_ORDER
        pool = lease_request("gpu/0", "gpu/1")["write_set"]

        self._create_run("other").call("POST", "/v1/leases", lease_request(pool=pool))
        self._hold("holder", "gpu/1")
        self._wait_for_lease("first", pool=pool, wait_ms=24 * HOUR_MS)
        self._wait_for_lease("with-fixed", "repo/one", pool=pool)
        self._wait("job", "orchestrator", "/v1/assignments", self._job("job", "repo/two") | {"pool": pool})

    def leave_members(self, tenant: str) -> None:
        """The holder has two members of a pool, and a waiter for three has reserved the only free one."""
        self._create_tenant(tenant)
        self._record["order"] = MEMBERS_ORDER
        self._set_rule({"scope": "gpu/0", "lease": "forbidden"})
        pool = lease_request(*(f"gpu/{number}" for number in range(4)))["write_set"]

        held = self._create_run("holder").call("POST", "/v1/leases", lease_request(pool=pool, pool_count=2))
        assert held["members"] == ["gpu/1", "gpu/2"], held
        self._record["leases"]["holder"] = held["id"]
        self._wait_for_lease("several", pool=pool, pool_count=3)
        assert self._lease("several")["skipped"] == ["gpu/0"]
        self._wait_for_lease("single", "gpu/3")
        job = self._job("job", "repo/one") | {"pool": pool, "pool_count": 2}
        self._wait("job", "orchestrator", "/v1/assignments", job)
        self._record["members"] = {"several": ["gpu/1", "gpu/2", "gpu/3"], "job": ["gpu/1", "gpu/2"]}

    def save(self) -> Json:
        shown = {state: self._list(state) for state in ("held", "waiting")}
        assert len(shown["waiting"]) == sum(map(len, self._order)), shown
        return self._record | {"shown": shown}

    def assert_unchanged(self) -> None:
        for state, leases in self._record["shown"].items():
            assert_preserved(leases, self._list(state), state)

    def has_dropped_a_waiter(self) -> bool:
        return any(self._lease(name).get("reason") == "expired" for group in self._order for name in group)

    def resume(self) -> None:
        """End the holders of one group after another."""
        waiting = [name for group in self._order for name in group]
        holders = [self._lease("holder")]
        for group in self._order:
            for holder in holders:
                self._api("orchestrator").call(
                    "POST", f"/v1/runs/{holder['run']}/end", {"reason": "canceled"}
                )
            for name in group:
                wait_until(f"{name} is served", partial(self._is_served, name))
            assert [name for name in waiting if self._is_served(name)] == group

            fence, holders = max(each["fence"] for each in holders), [self._lease(name) for name in group]
            assert all(each["state"] == "held" and each["fence"] > fence for each in holders), holders
            waiting = waiting[len(group) :]

        for name, members in self._record.get("members", {}).items():
            assert self._lease(name)["members"] == members, name

    # The next three leave decisions in the log, which a later queue must repeat when it replays them.

    def _grant_despite_a_new_rule(self) -> None:
        self._hold("early", "ruled/a")
        self._wait_for_lease("ruled", "ruled/a")
        self._set_rule({"scope": "ruled/**", "lease": "forbidden"})
        self._release("early")
        del self._record["requests"]["ruled"]

    def _resolve_a_cycle_of_break_glass(self) -> None:
        self._hold("left", "cycle/a")
        self._hold("stuck", "cycle/b")
        self._wait("left-waits", "left", "/v1/leases", lease_request("cycle/b"))
        self._wait_for_lease("right", "cycle/a")

        body = lease_request("cycle/b", run=self._record["runs"]["right"], break_glass={"reason": "outage"})
        taken = self._api("admin").call("POST", "/v1/leases", body)
        self._release("left")
        self._api("right").call("DELETE", f"/v1/leases/{taken['id']}")
        del self._record["requests"]["left-waits"], self._record["requests"]["right"]

    def _cancel_a_waiter(self) -> None:
        self._wait_for_lease("canceled", "app/queue/a")
        key = self._record["requests"].pop("canceled")["key"]
        self._api("canceled").call("POST", "/v1/leases/cancel", {"key": key})

    def _pause_job(self, name: str, scope: str) -> str:
        job: str = self._api("orchestrator").call("POST", "/v1/assignments", self._job(name, scope))["id"]
        worker = self._api("orchestrator").call("POST", f"/v1/assignments/{job}/take", {"strict": True})
        Api(self._urls, worker["token"]).call("POST", f"/v1/assignments/{job}/pause", {})
        return job

    def _job(self, name: str, scope: str) -> Json:
        write_set = lease_request(scope)["write_set"]
        return {"job": name, "strict": True, "write_set": write_set, "expires_in_ms": HOUR_MS}

    def _create_tenant(self, tenant: str) -> None:
        for role in ("admin", "orchestrator"):
            self._record["tokens"][role] = self._cluster.role(role, tenant=tenant).token

    def _set_rule(self, rule: Json) -> None:
        admin = self._api("admin")
        headers = admin.headers | {"If-Match": admin.send("GET", "/v1/policies").headers["etag"]}
        HTTP.put(f"{self._urls[0]}/v1/policies", headers=headers, json={"rules": [rule]}).raise_for_status()

    def _hold(self, name: str, scope: str) -> None:
        self._record["leases"][name] = self._create_run(name).acquire(scope, ttl_ms=HOUR_MS)["id"]

    def _release(self, name: str) -> None:
        self._api(name).call("DELETE", f"/v1/leases/{self._record['leases'][name]}")

    def _wait_for_lease(self, name: str, *scopes: str, **fields: Any) -> None:
        self._create_run(name)
        self._wait(name, name, "/v1/leases", lease_request(*scopes, **fields))

    def _wait(self, name: str, actor: str, path: str, body: Json) -> None:
        def new_waiters() -> set[str]:
            assert key not in self._responses, f"{name} did not wait: {self._responses[key]}"
            return {lease["id"] for lease in self._list("waiting")} - {*self._record["leases"].values()}

        key = str(uuid.uuid4())
        request = {"actor": actor, "path": path, "body": {"wait_ms": WAIT_MS} | body, "key": key}
        self._record["requests"][name] = request
        self._keep_asking(request)
        [self._record["leases"][name]] = wait_until(f"{name} is in the queue", new_waiters)

    def _keep_asking(self, request: Json) -> None:
        def ask() -> None:
            while not self._closed.wait(0.1):
                with suppress(httpx.TransportError):
                    response = api.request("POST", request["path"], request["body"], request["key"])
                    if response.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                        self._responses[request["key"]] = response.text
                        return

        api = self._api(request["actor"])
        threading.Thread(target=ask, daemon=True).start()

    def _create_run(self, name: str) -> Api:
        run = self._api("orchestrator").call("POST", "/v1/runs", {"name": name, "lifetime_ms": 24 * HOUR_MS})
        self._record["tokens"][name], self._record["runs"][name] = run["token"], run["id"]
        return self._api(name)

    def _api(self, actor: str) -> Api:
        return Api(self._urls, self._record["tokens"][actor])

    def _lease(self, name: str) -> Any:
        return self._api("admin").call("GET", f"/v1/leases/{self._record['leases'][name]}")

    def _is_served(self, name: str) -> bool:
        return bool(self._lease(name)["state"] != "waiting")

    def _list(self, state: str) -> Any:
        return stable(self._api("admin").items("/v1/leases", state=state))
