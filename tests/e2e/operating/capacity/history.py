"""A few known operations, followed by enough others to evict them from memory."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

from approvals.rules.tenant import GATED, Run, Tenant, outcome
from harness import Api, Cluster, Node, wait_until

# The state holds 1,000 finished operations, and the summaries of 20,000 more.
ENOUGH_TO_ARCHIVE = 1_100
ENOUGH_TO_EVICT = 22_000
WORKERS = 50
HOUR_MS = 3_600_000

KEY, BUSINESS_KEY, REFERENCE = "8e03978e-first-ticket", "alert-7c91", "reference-of-the-first-ticket"
CLAIM = {"resource": "ticket/1", "action": "create", "command": {"title": "a"}, "business_key": BUSINESS_KEY}
COMPLETE = {"state": "succeeded", "result": {"status": 201, "body": {"id": 1}, "reference": REFERENCE}}
FILLER = {"resource": "filler/1", "action": "write", "command": {}}


def finish_many(api: Api, count: int, prefix: str = "") -> dict[str, str]:
    """Claim and cancel operations, and return their IDs by key. httpx would use more CPU than the node."""

    def post(connection: HTTPConnection, path: str, body: Any, key: str) -> Any:
        def attempt() -> Any:
            headers = api.headers | {"Content-Type": "application/json", "Idempotency-Key": key}
            connection.request("POST", path, json.dumps(body), headers)
            response = connection.getresponse()
            content = json.load(response)
            assert response.status in (200, 201, 503), content
            return response.status != 503 and content

        return wait_until(f"the node serves POST {path}", attempt)

    def work(worker: int) -> dict[str, str]:
        ids = {}
        with closing(HTTPConnection(urlsplit(api.urls[0]).netloc, timeout=60)) as connection:
            for _ in range(worker, count, WORKERS):
                key = f"{prefix}{uuid.uuid4()}"
                ids[key] = post(connection, "/v1/operations", FILLER, key)["id"]
                post(connection, f"/v1/operations/{ids[key]}/cancel", {}, f"{key}-cancel")
        return ids

    with ThreadPoolExecutor(WORKERS) as pool:
        return {key: value for ids in pool.map(work, range(WORKERS)) for key, value in ids.items()}


class History:
    """The operations of one tenant. `first` succeeded under KEY, and `approved` had an approval."""

    def __init__(self, cluster: Cluster, count: int) -> None:
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.tenant, self.other_tenant = Tenant(cluster), Tenant(cluster)
        self.owner = self.tenant.orchestrator
        self.calls: dict[str, tuple[Api, str, Any]] = {}
        self.run = Run(self.tenant).acquire("ticket/1", ttl_ms=HOUR_MS)
        self._finish_first()
        self._finish_others()
        # The keys of slots are permanent, which the smallest history must do without.
        self.has_slots = count > ENOUGH_TO_ARCHIVE
        self.colleague = cluster.role("orchestrator", "colleague", tenant=self.tenant.name)
        self.fillers = finish_many(self.owner, count, "once-" if self.has_slots else "")

    def _keyed(self, api: Api, operation: Any, verb: str, body: Any) -> None:
        path = f"/v1/operations/{operation['id']}/{verb}"
        api.call("POST", path, body, f"{KEY}-{verb}")
        self.calls[verb] = (api, path, body)

    def _finish_first(self) -> None:
        operation = self.run.api.call("POST", "/v1/operations", CLAIM, KEY)
        self._keyed(self.run.api, operation, "start", {"lease": self.run.lease["id"]})
        self._keyed(self.run.api, operation, "complete", COMPLETE)
        self.first = self.owner.call("GET", f"/v1/operations/{operation['id']}")
        assert self.first["result"] == COMPLETE["result"]

    def _finish_others(self) -> None:
        self._keyed(self.owner, self.run.claim(resource="ticket/1", business_key="canceled"), "cancel", {})

        self.tenant.set_rules(GATED)
        run = Run(self.tenant).acquire()
        self.approved = run.claim()
        self.tenant.approve(self.approved)
        run.start(self.approved)
        assert outcome(run.post(self.approved, "unknown", detail="no response")) == 200
        self._keyed(self.owner, self.approved, "resolve", {"state": "failed", "evidence": "not deployed"})

    def assert_retained(self, node: Node) -> None:
        """Check every lookup that survives a restore. Only a 503 is retried, so a transient miss fails."""
        owner, first = self.owner.at(node.url), self.first
        assert owner.call("POST", "/v1/operations", CLAIM, KEY) == first | {"outcome": "replayed"}
        changed = CLAIM | {"command": {"title": "b"}}
        assert outcome(owner.send("POST", "/v1/operations", changed, KEY)) == (422, "fingerprint_conflict")
        assert owner.call("POST", "/v1/operations", changed) == first | {"outcome": "reused"}
        assert owner.call("GET", f"/v1/operations/{first['id']}") == first
        for query in (f"key={KEY}", f"business_key={BUSINESS_KEY}"):
            assert owner.call("GET", f"/v1/operations?{query}")["items"] == [first]
        approval = owner.call("GET", f"/v1/approvals/{self.approved['approval']}")
        assert approval["fingerprint"] == self.approved["fingerprint"]

        stranger = self.other_tenant.orchestrator.at(node.url)
        assert stranger.send("GET", f"/v1/operations/{first['id']}").status_code == 404
        assert stranger.call("GET", f"/v1/operations?key={KEY}")["items"] == []

        # A prime stride samples operations of all ages.
        for key, operation_id in list(self.fillers.items())[::251]:
            replay = owner.call("POST", "/v1/operations", FILLER, key)
            assert (replay["id"], replay["outcome"], replay["state"]) == (
                operation_id,
                "replayed",
                "canceled",
            )
            if self.has_slots:
                foreign = self.colleague.at(node.url).send("POST", "/v1/operations", FILLER, key)
                assert outcome(foreign) == (403, "forbidden")
                assert replay["created_by"] in foreign.json()["detail"]

    def assert_calls_replay(self, node: Node) -> None:
        """Retry the keyed start, complete, cancel and resolve. The first two need the run to be alive."""
        for verb, (api, path, body) in self.calls.items():
            response = api.at(node.url).send("POST", path, body, f"{KEY}-{verb}")
            assert response.status_code == 200, (verb, response.text)
            assert response.headers.get("idempotency-replayed") == "true", verb
            assert response.json()["id"] in path
