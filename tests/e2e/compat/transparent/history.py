"""Reads and writes that one release makes in transparent mode, and that a later one must honour."""

from dataclasses import asdict, replace

import httpx

from gateway.tools.hosts import OK, code
from harness import wait_until
from harness.gateway import DROP, Reply

from ..shop import Write, assert_executes, assert_replays, error_code, summary
from ..state import assert_preserved
from ..workload import HOUR_MS, Json
from .actors import Actors
from .presets import preset_writes

STALE, UNKNOWN = "stale_version", "outcome_unknown"
# A copy that may still land holds back only writes that differ from it.
LOST_BODY = '{"lost": true}'


class History(Actors):
    """`leave` fills a JSON record. `resume` checks it, possibly through another build."""

    def leave(self) -> Json:
        self._leave_finished()
        self._leave_reads()
        self._leave_lease_rejections()
        self._leave_unknown()
        self._leave_unsent()
        self._leave_tool_calls()
        return self._save()

    def resume(self) -> None:
        self._restore()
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
        self._execute("rival", self._put("soon/settling", '{"redone": true}'))

    def _leave_finished(self) -> None:
        # The mock has no commits, so the gateway cannot tell what the deletion of a branch drops.
        self._add_rules({"scope": "code/**", "when": ["discard"], "approval": "none"})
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
        self._execute("rival", self._put("pages/stale", '{"redone": true}'))

    def _leave_lease_rejections(self) -> None:
        self._actor("writer").acquire(self._path("pages/held")[1:], ttl_ms=HOUR_MS, purpose="rewrite")
        self._reject("write_set_conflict", "pages/held")
        lost = self._actor("rival").acquire(self._path("pages/lost")[1:])
        revocation = {"fence": lost["fence"], "reason": "stuck"}
        self._actor("admin").call("POST", f"/v1/leases/{lost['id']}/revoke", revocation)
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
            self._actor("approver").call("POST", f"/v1/operations/{operations[name]}/resolve", resolution)
        self._read("rival", "fast/settled")
        for name in held:
            self._execute("rival", self._put(name))
        self._execute("rival", self._put("fast/settled", '{"redone": true}'))

    def _unsent(self) -> tuple[Write, Write]:
        """Return a write that only its content identifies, and one with a key."""
        approved = Write(f"/gated/pages/{self._prefix}", method="PUT", key="")
        return approved, replace(self._put("pages/throttled"), key=f"{self._prefix}-throttled")

    def _leave_unsent(self) -> None:
        approved, throttled = self._unsent()
        pending = self._send("writer", approved)
        assert error_code(pending) == "approval_pending", pending.text
        operation = self._operation(pending.json()["operation"])
        self._approve(operation)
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
        self._gateway.request(self._actor(actor), "GET", self._path(name)).raise_for_status()
