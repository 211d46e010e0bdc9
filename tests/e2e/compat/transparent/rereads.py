"""The reads and rejected bodies that one release leaves with the parts that need level 18."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any

from gateway.tools.hosts import OK, code
from gateway.tools.support import returns
from harness.gateway import DROP, Reply

from ..shop import JSON, Write, error_code
from ..workload import Json
from .guarded_writes import HEADER, LATEST, OLDEST, GuardedWrites

STALE = "stale_version"
RECORD = {"title": "größer", "state": "open"}
# Another writer changes the state, so only the first body may pass after a new read.
BODIES = {"apart": {"title": "new"}, "overlapping": {"state": "closed"}}
COMMANDS = ("first", "second")
# More than the gateway makes for one request.
MAX_SENDS = 10


class Rereads(GuardedWrites):
    """Most checks have a write that passes and one that does not, so they notice a lost record."""

    def leave(self) -> Json:
        self._leave_calls()
        self._leave_bodies()
        self._leave_guarded_body()
        self._leave_lost_sends()
        self._leave_tool_reads()
        self._leave_commands()
        self._leave_helm_write()
        return self._save()

    def resume(self) -> None:
        self._restore()
        self._resume_calls()
        self._resume_bodies()
        self._resume_guarded_body()
        self._resume_lost_sends()
        self._resume_tool_reads()
        self._resume_commands()

    def _leave_calls(self) -> None:
        """A run reads, and so do three calls of `retry_on_conflict`. The first call then writes."""
        for call in (None, 1, 2):
            self._show_record("called", call=call)
        self._execute("writer", self._patch("called", {"title": "first"}, call=1))
        self._show_record("called", call=3)

    def _resume_calls(self) -> None:
        for call in (None, 2):
            self._assert_stale(self._patch("called", {"title": "outdated"}, call))
        self._execute("writer", self._patch("called", {"title": "third"}, call=3))

    def _leave_bodies(self) -> None:
        for name, body in BODIES.items():
            self._show_record(name)
            self._execute("rival", self._patch(name, {"state": "reopened"}))
            self._upstreams.shop.objects[self._record_path(name)] = RECORD | {"state": "reopened"}
            self._assert_stale(self._patch(name, body))

    def _resume_bodies(self) -> None:
        for name in BODIES:
            self._show_record(name, state="reopened")
        self._execute("writer", self._patch("apart", BODIES["apart"]))
        self._assert_stale(self._patch("overlapping", BODIES["overlapping"]))

    def _leave_guarded_body(self) -> None:
        self._show_note(OLDEST)
        with self._guard(Reply(412, {"error": STALE})):
            assert self._send("writer", self._put_note("body", key="")).status_code == 412

    def _resume_guarded_body(self) -> None:
        self._show_note(LATEST)
        sent = self._positions("writer", self._put_note("body", key=""))
        assert sent >= {f"{self._resource('body')}={LATEST}", f"{self._resource('body')};body={OLDEST}"}, sent

    def _leave_lost_sends(self) -> None:
        with self._guard(*[DROP] * MAX_SENDS):
            response = self._send("writer", self._put_note("lost", key=f"{self._prefix}-lost"))
        assert response.headers["ringfence-state"] == "unknown", response.text
        self._record["operations"]["lost"] = response.headers["ringfence-operation"]

    def _resume_lost_sends(self) -> None:
        """The rejection of a resend is the outcome only if a lookup can fence out the earlier sends."""
        with self._guard(Reply(412, {"error": STALE})):
            response = self._send("writer", self._put_note("lost", key=f"{self._prefix}-lost"))
        assert response.status_code == 412, response.text
        assert self._operation(self._record["operations"]["lost"])["state"] == "failed"

    def _leave_tool_reads(self) -> None:
        with self._tool_result("first"):
            for actor in ("writer", "rival"):
                assert code(self._call_tool(actor, "read", section=actor)) == OK

    def _resume_tool_reads(self) -> None:
        for actor, result, outcome in [("rival", "changed", STALE), ("writer", "first", OK)]:
            calls = len(self._upstreams.notes.calls)
            with self._tool_result(result):
                assert code(self._call_tool(actor, "write")) == outcome
            assert self._upstreams.notes.arguments[calls] == {"path": self._prefix, "section": actor}

    def _leave_commands(self) -> None:
        """Two commands of an agent overlap, and spend two of the three objects in its budget."""
        self._add_rules({"scope": "files/*/budget/**", "approval_after": 3})
        for command in COMMANDS:
            self._record["runs"][command] = self._join(command)
            self._execute(command, self._put_file(command))
        assert len({self._record["runs"][command] for command in COMMANDS}) == len(COMMANDS)

    def _resume_commands(self) -> None:
        for command in COMMANDS:
            assert self._join(command) == self._record["runs"][command]
        self._execute("second", self._put_file("third"))
        assert error_code(self._send("first", self._put_file("fourth"))) == "approval_pending"

    def _leave_helm_write(self) -> None:
        """Only the writes of this client have `keeps_no_read`."""
        path = f"/k8s/api/v1/namespaces/{self._prefix}/configmaps/flags"
        headers = {"Content-Type": "application/merge-patch+json", "User-Agent": "Helm/3.16.0"}
        self._execute("writer", Write(path, '{"data": {}}', headers, "PATCH"))

    def _assert_stale(self, write: Write) -> None:
        before, response = self._sent(), self._send("writer", write)
        assert error_code(response) == STALE and self._sent() == before, f"{write}: {response.text}"

    def _record_path(self, name: str) -> str:
        return f"/records/{self._prefix}-{name}"

    def _show_record(self, name: str, call: int | None = None, **members: str) -> None:
        path = self._record_path(name)
        self._upstreams.shop.objects[path] = RECORD | members
        self._gateway.request(
            self._actor("writer"), "GET", f"/records{path}", headers=_call_header(call)
        ).raise_for_status()

    def _patch(self, name: str, body: Json, call: int | None = None) -> Write:
        headers = JSON | _call_header(call)
        return Write(f"/records{self._record_path(name)}", json.dumps(body), headers, "PATCH", key="")

    def _show_note(self, position: str) -> None:
        resource = self._resource("body")
        with self._guard(Reply(200, {}, {HEADER: f"{resource}={position}"})):
            self._gateway.request(self._actor("writer"), "GET", f"/{resource}").raise_for_status()

    @contextmanager
    def _tool_result(self, text: str) -> Iterator[None]:
        self._upstreams.notes.update(steps={"read": asdict(returns(text))})
        try:
            yield
        finally:
            self._upstreams.notes.update(steps={})

    def _join(self, command: str) -> Any:
        """Make a command's run an actor, and return its ID."""
        body = {"name": self._prefix, "command": command}
        run = self._actor("orchestrator").call("POST", "/v1/shared-runs", body)
        self._record["tokens"][command] = run["token"]
        return run["id"]

    def _put_file(self, name: str) -> Write:
        path = f"/files/{self._prefix}/budget/{name}"
        return Write(path, "written", {"Content-Type": "text/plain"}, "PUT", key="")


def _call_header(call: int | None) -> dict[str, str]:
    return {"Ringfence-Call": f"{call:032x}"} if call else {}
