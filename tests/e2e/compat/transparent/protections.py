"""The state of level 10 that one release leaves, and that must still take effect in a later one.

Most checks have a write that passes and one that does not, so they fail if a record is lost or misread.
"""

import json
import re
from dataclasses import replace
from typing import Any

import httpx

from gateway.tools.hosts import OK, code
from harness.gateway import Reply

from ..shop import FORM, Write, assert_executes, assert_replays, error_code
from ..state import assert_preserved, stable
from ..workload import HOUR_MS, Json
from .actors import Actors
from .presets import branch_deletion, ref_listing

STALE, PENDING = "stale_version", "approval_pending"
APPROVAL = {"approval": "per_operation", "approve_within_ms": HOUR_MS}
RULES = [
    {"scope": "files/*/denied", "when": ["delete"], "deny": True},
    {"scope": "files/*/budget/**", "approval_after": 3},
    {"scope": "files/*/reviewed/**", **APPROVAL},
    {"scope": "files/*/contested", "when": ["conflict"], **APPROVAL},
    {"scope": "github/acme/**", "actions": ["mutate"], **APPROVAL},
    {"scope": "states/*/locked", "actions": ["save"], **APPROVAL},
]


class Protections(Actors):
    """`leave` fills a JSON record. `resume` checks it, possibly through another build."""

    def leave(self) -> Json:
        self._leave_rules()
        self._leave_etags()
        self._leave_fields_and_refs()
        self._leave_diffs()
        self._leave_aliases()
        self._leave_shared_run()
        self._leave_lock()
        self._leave_session_and_key()
        return self._save()

    def resume(self) -> None:
        self._restore()
        self._resume_rules()
        self._resume_etags()
        self._resume_fields_and_refs()
        self._resume_diffs()
        self._resume_aliases()
        # Only releases up to 0.1.9 could create non-strict assignments.
        if "assignments" in self._record:
            self._resume_assignments()
        self._resume_shared_run()
        self._resume_lock()
        self._resume_session_and_key()

    def _leave_rules(self) -> None:
        self._add_rules(*RULES)
        self._expect("forbidden", "writer", _delete(self._file("denied")))
        for name in ("budget/1", "budget/2"):
            self._execute("writer", self._put(name))

    def _resume_rules(self) -> None:
        self._execute("writer", self._put("denied"))
        self._expect("forbidden", "writer", _delete(self._file("denied")))

        # The writer has one object left in its budget, and the rival has all three.
        self._execute("writer", self._put("budget/3"))
        self._expect(PENDING, "writer", self._put("budget/4"))
        self._execute("rival", self._put("budget/5"))

    def _leave_etags(self) -> None:
        for name in ("kept", "changed", "contested", "accepted", "overtaken"):
            self._show("rival", self._file(name), "first")
        self._show("rival", self._file("probed"), "first", "HEAD")
        self._change(self._file("contested"), "outside")
        self._expect(STALE, "rival", self._put("contested"))

        for name in ("accepted", "overtaken"):
            self._execute("writer", self._put(name))
        self._expect(STALE, "rival", self._put("accepted"))
        run = self._record["runs"]["rival"]
        self._actor("rival").call("POST", f"/v1/runs/{run}/accept", {"scope": self._file("accepted")[1:]})

    def _resume_etags(self) -> None:
        for name in ("changed", "probed"):
            self._change(self._file(name), "outside")
        for name in ("changed", "probed", "overtaken"):
            self._expect(STALE, "rival", self._put(name))
        for name in ("accepted", "kept"):
            self._execute("rival", self._put(name))
        assert "if-match" in self._writes()[-1].headers

        # The rule asks for approval only because of the earlier rejection.
        self._show("rival", self._file("contested"), "outside")
        self._expect(PENDING, "rival", replace(self._put("contested"), body="redone"))

    def _leave_fields_and_refs(self) -> None:
        for name in ("kept", "changed"):
            self._show("rival", *self._config_map(name, "blue"))
        self._show("rival", *ref_listing(self._prefix))

    def _resume_fields_and_refs(self) -> None:
        path, content = self._config_map("changed", "green")
        self._change(path, content)
        response = self._send("rival", _delete(path))
        assert error_code(response) == STALE and r"(fields: \"data.colour\")" in response.text, response.text
        self._execute("rival", _delete(self._config_map("kept", "blue")[0]))

        self._expect(STALE, "rival", branch_deletion(self._prefix, commit="2" * 40))
        # By default, the deletion of another's commits would also need approval.
        self._add_rules({"scope": "code/**", "when": ["discard"], "approval": "none"})
        self._execute("rival", branch_deletion(self._prefix))

    def _leave_diffs(self) -> None:
        for name in ("reviewed/kept", "reviewed/changed", "reviewed/rejected"):
            self._change(self._file(name), "shown")
            self._get_approval(self._put(name))
        self._show("writer", self._file("reviewed/rejected"), "not shown")
        self._expect(STALE, "writer", self._put("reviewed/rejected"))

    def _resume_diffs(self) -> None:
        self._execute("writer", self._put("reviewed/kept"))
        # The run has seen the change, but the approver has not.
        self._show("writer", self._file("reviewed/changed"), "not shown")
        self._expect(STALE, "writer", self._put("reviewed/changed"))

    def _leave_aliases(self) -> None:
        self._get_approval(self._prepare_comment())

    def _resume_aliases(self) -> None:
        comment = self._prepare_comment()
        assert_executes(self._send("writer", comment), comment)

    def _resume_assignments(self) -> None:
        self._expect("write_set_conflict", "rival", self._ticket("reserved"))
        for actor, job, error in [
            ("stranger", "reserved", "foreign_assignment"),
            ("worker-2", "finished", "assignment_finished"),
        ]:
            response = self._actor(actor).send("POST", self._assignment(job, "take"), {})
            assert response.json().get("error") == error, response.text
        self._take("worker-2", "reserved", "first")
        self._execute("first", self._ticket("reserved"))

        # A takeover ends the earlier worker's run, and does not repeat its write.
        ticket = self._ticket("taken")
        assert self._take("worker-2", "taken", "successor") > self._record["fence"]
        self._expect("run_ended", "predecessor", ticket)
        assert_replays(self._send("successor", ticket), self._record["ticket"], ticket)
        self._actor("successor").call("POST", self._assignment("taken", "finish"), {})
        self._execute("rival", ticket)

    def _leave_shared_run(self) -> None:
        self._record["shared"] = stable(self._join())

    def _resume_shared_run(self) -> None:
        assert_preserved(self._record["shared"], self._join())
        self._execute("joined", self._put("joined"))
        self._expect("outside_allowance", "joined", self._ticket("joined"))

    def _leave_lock(self) -> None:
        self._get_approval(self._lock("own"))
        self._send("writer", self._lock("own")).raise_for_status()

    def _resume_lock(self) -> None:
        self._expect("write_set_conflict", "rival", self._lock("other"))
        # The approval of the lock covers this save.
        self._execute("writer", Write(f"{self._lock('own').path}?ID=own", '{"serial": 2}', key=""))

    def _leave_session_and_key(self) -> None:
        self._record["session"] = self._use_session()
        self._upstreams.shop.next_reply[self._payment().effect] = Reply(429)
        assert self._send("writer", self._payment()).status_code == 429

    def _resume_session_and_key(self) -> None:
        assert self._use_session() == self._record["session"]
        self._execute("writer", self._payment())
        assert self._writes()[-1].headers["idempotency-key"] == self._payment().key

    def _expect(self, error: str, actor: str, write: Write) -> httpx.Response:
        """Assert that a write is rejected and not sent."""
        before, response = self._sent(), self._send(actor, write)
        assert error_code(response) == error and self._sent() == before, f"{write}: {response.text}"
        return response

    def _get_approval(self, write: Write) -> None:
        # The error of a preset has its protocol's form, which names the operation only in the text.
        operation_id = re.findall(r"\bop_\w+", self._expect(PENDING, "writer", write).text)[0]
        self._approve(self._operation(operation_id))

    def _change(self, path: str, content: str | Json) -> None:
        """Write an object without the gateway."""
        self._upstreams.shop.objects["/" + path.split("/", 2)[2]] = content

    def _show(self, actor: str, path: str, content: str | Json, method: str = "GET") -> None:
        """Let an actor read an object with this content."""
        self._change(path, content)
        self._gateway.request(self._actor(actor), method, path).raise_for_status()

    def _assignment(self, job: str, verb: str) -> str:
        return f"/v1/assignments/{self._record['assignments'][job]}/{verb}"

    def _take(self, worker: str, job: str, actor: str) -> int:
        """Make the worker's run an actor, and return its fence."""
        run = self._actor(worker).call("POST", self._assignment(job, "take"), {"ttl_ms": HOUR_MS})
        self._record["tokens"][actor] = run["token"]
        return int(run["leases"][0]["fence"])

    def _use_session(self) -> Any:
        """Call a tool, and return the ID of the session in which the server got the call."""
        assert code(self._call_tool("writer", "read")) == OK
        return self._upstreams.notes.calls[-1]["headers"]["mcp-session-id"]

    def _join(self) -> Any:
        body = {"name": self._prefix, "allow": ["files/**"]}
        run = self._actor("orchestrator").call("POST", "/v1/shared-runs", body)
        self._record["tokens"]["joined"] = run["token"]
        return run

    def _prepare_comment(self) -> Write:
        """Return a GraphQL mutation, and script the lookup that gives its object a second name."""
        issue = {"__typename": "Issue", "number": 7, "repository": {"nameWithOwner": f"acme/{self._prefix}"}}
        self._upstreams.shop.next_reply["graphql"] = Reply(200, {"data": {"nodes": [issue]}})
        query = 'mutation { addComment(input: {subjectId: "I_7", body: "Done"}) { clientMutationId } }'
        return Write("/github/graphql", json.dumps({"query": query}), key="")

    def _file(self, name: str) -> str:
        return f"/files/{self._prefix}/{name}"

    def _put(self, name: str) -> Write:
        return Write(self._file(name), "written", {"Content-Type": "text/plain"}, "PUT", key="")

    def _ticket(self, job: str) -> Write:
        return Write(f"/docs/tickets/{self._prefix}-{job}", key="")

    def _payment(self) -> Write:
        return Write(f"/stripe/v1/customers/cus_{self._prefix}", "balance=5", FORM, key=f"{self._prefix}-pay")

    def _lock(self, lock_id: str) -> Write:
        body = json.dumps({"ID": lock_id, "Operation": "OperationTypeApply"})
        return Write(f"/states/{self._prefix}/locked", body, method="LOCK", key="")

    def _config_map(self, name: str, colour: str) -> tuple[str, Json]:
        content = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}
        path = f"/k8s/api/v1/namespaces/{self._prefix}/configmaps/{name}"
        return path, content | {"data": {"colour": colour, "size": "1"}}


def _delete(path: str) -> Write:
    return Write(path, "", {}, "DELETE", key="")
