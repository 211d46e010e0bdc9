"""Reads and writes that one release makes in transparent mode, and that a later one must honour."""

from dataclasses import asdict, replace
from typing import Any

import httpx

from gateway.tools.hosts import OK, RawHost, code
from harness import Api, Cluster, wait_until
from harness.gateway import DROP, Gateway, Reply

from ..shop import Write, assert_executes, assert_replays, error_code, summary
from ..state import assert_preserved, stable
from ..workload import HOUR_MS, Json
from .presets import preset_writes
from .upstreams import Upstreams

STALE, UNKNOWN = "stale_version", "outcome_unknown"
# A copy that may still land holds back only writes that differ from it.
LOST_BODY = '{"lost": true}'


def new_record(cluster: Cluster, tenant: str, prefix: str) -> Json:
    """Create the actors of a history. Every path contains `prefix`, so histories can share a tenant."""
    roles = {
        role: cluster.role(role, tenant=tenant) for role in ("admin", "orchestrator", "approver", "auditor")
    }
    tokens = {role: api.token for role, api in roles.items()}
    for name, authority in {"writer": "write", "rival": "write", "proposer": "propose"}.items():
        body = {"name": name, "authority": authority, "lifetime_ms": 24 * HOUR_MS}
        tokens[name] = roles["orchestrator"].call("POST", "/v1/runs", body)["token"]
    return {"prefix": prefix, "tokens": tokens, "finished": [], "rejected": [], "operations": {}}


class History:
    """`leave` fills a JSON record. `resume` checks it, possibly through another build."""

    def __init__(self, cluster: Cluster, gateway: Gateway, upstreams: Upstreams, record: Json) -> None:
        self._gateway, self._upstreams, self._record = gateway, upstreams, record
        self._actors = {name: Api(cluster.urls, token) for name, token in record["tokens"].items()}
        self._prefix = record["prefix"]

    def leave(self) -> Json:
        self._leave_finished()
        self._leave_reads()
        self._leave_lease_rejections()
        self._leave_unknown()
        self._leave_unsent()
        self._leave_tool_calls()
        listed = self._actors["auditor"].items("/v1/operations", limit=1000)
        own = [each["id"] for each in listed if self._prefix in each["resource"]]
        self._record["shown"] = [stable(self._operation(each)) for each in own]
        return self._record

    def resume(self) -> None:
        for operation in self._record["shown"]:
            assert_preserved(operation, self._operation(operation["id"]), operation["resource"])
        before = self._sent()
        self._assert_retries_get_the_same_responses()
        assert self._sent() == before
        self._resume_reads()
        self._resume_unknown()
        self._resume_unsent()
        self._resume_tool_calls()

    def leave_settling(self) -> Json:
        """Leave only an unknown write that settles two seconds later."""
        self._read("rival", "soon/settling")
        self._lose_response("soon/settling", UNKNOWN)
        return self._record

    def resume_settling(self) -> None:
        # The read is stale only once the write has settled, so a write that did not wait would succeed.
        write = self._put("soon/settling")
        assert error_code(self._send("rival", write)) == STALE
        assert self._operation(self._record["operations"]["soon/settling"])["is_settled"]
        self._read("rival", "soon/settling")
        self._execute("rival", write)

    def _leave_finished(self) -> None:
        for write in [
            self._put("pages/keyed"),
            Write(self._path("tickets/new")),
            *preset_writes(self._prefix),
        ]:
            assert_executes(self._finish(write), write)
        failed = self._put("pages/failed")
        self._upstreams.shop.next_reply[failed.effect] = Reply(422, {"message": "too long"})
        assert self._finish(failed).status_code == 422

    def _leave_reads(self) -> None:
        for name in ("pages/stale", "pages/parent", "pages/overtaken", "strict/current"):
            self._read("rival", name)
        for name in ("pages/stale", "pages/parent/child"):
            self._finish(self._put(name))
        self._reject(STALE, "pages/stale")
        self._reject(STALE, "pages/parent")
        self._reject("precondition_required", "strict/unread")

    def _resume_reads(self) -> None:
        self._execute("rival", self._put("strict/current"))
        self._execute("writer", self._put("pages/overtaken"))
        assert error_code(self._send("rival", self._put("pages/overtaken"))) == STALE
        self._read("rival", "pages/stale")
        self._execute("rival", self._put("pages/stale"))

    def _leave_lease_rejections(self) -> None:
        self._actors["writer"].acquire(self._path("pages/held")[1:], ttl_ms=HOUR_MS, purpose="rewrite")
        self._reject("write_set_conflict", "pages/held")
        lost = self._actors["rival"].acquire(self._path("pages/lost")[1:])
        revocation = {"fence": lost["fence"], "reason": "stuck"}
        self._actors["admin"].call("POST", f"/v1/leases/{lost['id']}/revoke", revocation)
        self._reject("lease_ended", "pages/lost")
        self._reject("action_not_permitted", "pages/proposed", "proposer")

    def _leave_unknown(self) -> None:
        self._lose_response("pages/unknown", UNKNOWN)
        self._reject(UNKNOWN, "pages/unknown")
        # The gateway resends these two. They succeed, but their first copies may still land.
        self._lose_response("flags/resent", None)
        self._reject(UNKNOWN, "flags/resent")
        self._lose_response("slow/resent", None)
        self._read("rival", "fast/settled")
        settled = self._lose_response("fast/settled", UNKNOWN)
        wait_until("the write has settled", lambda: self._operation(settled).get("is_settled"))
        self._reject(STALE, "fast/settled")

    def _resume_unknown(self) -> None:
        operations, held = self._record["operations"], ("pages/unknown", "flags/resent", "slow/resent")
        retry = self._send("writer", self._put("pages/unknown", LOST_BODY))
        assert error_code(retry) == UNKNOWN, retry.text
        assert retry.headers["ringfence-operation"] == operations["pages/unknown"]
        for name in held:
            resolution = {"state": "succeeded", "evidence": "checked"}
            self._actors["approver"].call("POST", f"/v1/operations/{operations[name]}/resolve", resolution)
        self._read("rival", "fast/settled")
        for name in (*held, "fast/settled"):
            self._execute("rival", self._put(name))

    def _unsent(self) -> tuple[Write, Write]:
        """Return a write that only its content identifies, and one with a key."""
        approved = Write(f"/gated/pages/{self._prefix}", method="PUT", key="")
        return approved, replace(self._put("pages/throttled"), key=f"{self._prefix}-throttled")

    def _leave_unsent(self) -> None:
        approved, throttled = self._unsent()
        pending = self._send("writer", approved)
        assert error_code(pending) == "approval_pending", pending.text
        operation = self._operation(pending.json()["operation"])
        decision = {"fingerprint": operation["fingerprint"], "valid_for_ms": HOUR_MS}
        self._actors["approver"].call("POST", f"/v1/approvals/{operation['approval']}/approve", decision)
        self._upstreams.shop.next_reply[throttled.effect] = Reply(429)
        response = self._send("writer", throttled)
        assert response.status_code == 429, response.text
        self._record["operations"] |= {
            "approved": operation["id"],
            "throttled": response.headers["ringfence-operation"],
        }

    def _resume_unsent(self) -> None:
        for name, write in zip(("approved", "throttled"), self._unsent(), strict=True):
            response = self._execute("writer", write)
            assert response.headers["ringfence-operation"] == self._record["operations"][name]

    def _leave_tool_calls(self) -> None:
        assert code(self._call_tool("rival", "read")) == OK
        self._record["tool_result"] = self._call_tool("writer", "write", amount=10.5, slot="first")
        assert code(self._record["tool_result"]) == OK

    def _resume_tool_calls(self) -> None:
        calls = len(self._upstreams.notes.calls)
        retry = self._call_tool("writer", "write", amount=10.5, slot="first")
        assert_preserved(self._record["tool_result"], retry)
        assert code(self._call_tool("rival", "write")) == STALE
        assert len(self._upstreams.notes.calls) == calls
        assert code(self._call_tool("writer", "write", slot="second")) == OK

    def _assert_retries_get_the_same_responses(self) -> None:
        for each in self._record["finished"]:
            write = Write(**each["write"])
            assert_replays(self._send("writer", write), each["response"], write)
        for each in self._record["rejected"]:
            response = self._send(each["actor"], Write(**each["write"]))
            assert (response.status_code, error_code(response)) == (each["status"], each["error"]), each

    def _execute(self, actor: str, write: Write) -> httpx.Response:
        before, response = self._sent(), self._send(actor, write)
        assert_executes(response, write)
        assert self._sent() == before + 1, write
        return response

    def _finish(self, write: Write) -> httpx.Response:
        write = write.with_new_key()
        response = self._send("writer", write)
        self._record["finished"].append({"write": asdict(write), "response": summary(response)})
        return response

    def _reject(self, error: str, name: str, actor: str = "rival") -> None:
        # Without a key, the operation is canceled. With one, it stays queued. Both store the cause.
        for write in (self._put(name), self._put(name).with_new_key()):
            response = self._send(actor, write)
            assert error_code(response) == error, f"{write}: {response.text}"
            rejection = {"actor": actor, "status": response.status_code, "error": error}
            self._record["rejected"].append(rejection | {"write": asdict(write)})

    def _lose_response(self, name: str, error: str | None) -> str:
        write = self._put(name, LOST_BODY)
        self._upstreams.shop.next_reply[write.effect] = DROP
        response = self._send("writer", write)
        assert error_code(response) == error, f"{write}: {response.text}"
        self._record["operations"][name] = operation = response.headers["ringfence-operation"]
        return operation

    def _path(self, name: str) -> str:
        return "/docs/" + name.replace("/", f"/{self._prefix}-", 1)

    def _put(self, name: str, body: str = "{}") -> Write:
        return Write(self._path(name), body, method="PUT", key="")

    def _read(self, actor: str, name: str) -> None:
        self._gateway.request(self._actors[actor], "GET", self._path(name)).raise_for_status()

    def _send(self, actor: str, write: Write) -> httpx.Response:
        return write.send(self._gateway, self._actors[actor])

    def _call_tool(self, actor: str, tool: str, **arguments: Any) -> Any:
        host = RawHost(f"{self._gateway.url}/notes/mcp", self._actors[actor].token, modern=True)
        return host.call(tool, path=self._prefix, **arguments)

    def _operation(self, operation_id: str) -> Any:
        return self._actors["auditor"].call("GET", f"/v1/operations/{operation_id}")

    def _sent(self) -> int:
        return sum(self._prefix in request.path for request in self._upstreams.shop.writes)
