"""The reads, approvals and jobs that one release leaves with the parts that need level 15."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx

from harness.gateway import Received, Reply

from ..shop import Write, error_code
from ..state import assert_preserved, stable
from ..workload import HOUR_MS, Json
from .jobs import RESULT, StrictJobs

HEADER = "Ringfence-Read-Position"
OLDEST, LATEST = (f"1a2c6f0e4d87be01c53f.{position:013x}" for position in (0x2F1, 0x2F8))
SUMMARY = {
    "title": "Delete device größer and 2 ports",
    "account": "agent-7",
    "tables": [{"table": "public.ports", "inserted": 0, "updated": 0, "deleted": 2}],
    "rows": [
        {
            "table": "public.ports",
            "resource": "port/1",
            "change": "deleted",
            "name": "eth1",
            "columns": [{"name": "name", "old": "eth1"}],
        }
    ],
    "unprotected_tables": ["public.logs"],
    "seal": "sealed",
}
UNAPPLIED = [
    {"tool": "refund", "arguments": RESULT, "state": "denied", "reason": "too much"},
    {"tool": "reprice", "arguments": "{}", "state": "held", "is_written_later": True},
]


class GuardedWrites(StrictJobs):
    """All jobs are paused or finished, so they can move to the archive before `resume`."""

    def leave(self) -> Json:
        self._record |= {"assignments": {}, "sequence": 0}
        rule = {"approval": "per_operation", "approve_within_ms": HOUR_MS}
        self._add_rules(rule | {"scope": "inventory/devices/**"}, rule | {"scope": "inventory/ports/**"})

        self._read("writer")
        self._leave_reader()
        self._leave_requests()
        self._start("unapplied")
        body = {"unapplied_calls": UNAPPLIED, "unapplied_count": 3}
        self._actor("unapplied").call("POST", f"{self._path('unapplied')}/finish", body)

        jobs = self._record["jobs"] = {job: self._show(job) for job in self._record["assignments"]}
        assert jobs["unapplied"]["unapplied_calls"] == UNAPPLIED, jobs
        self._record["approvals"] = {name: self._approval(name) for name in self._record["operations"]}
        return self._save()

    def resume(self) -> None:
        self._restore()
        for job, shown in self._record["jobs"].items():
            assert_preserved(shown, self._show(job), job)
        for name, shown in self._record["approvals"].items():
            assert_preserved(shown, self._approval(name), name)

        assert self._positions("writer", self._put_note("writer")) >= {OLDEST, *self._direct("writer")}
        self._start("reader")
        write = self._put_note("reader", key=self._begin("reader", "save")["entry"]["key"])
        assert self._positions("reader", write) >= self._direct("reader")

        for name in ("pending", "replaced"):
            assert error_code(self._remove(name)) == "approval_pending"
            self._approve(self._operation(self._record["operations"][name]))
        for name in self._record["operations"]:
            self._remove(name).raise_for_status()
            assert OLDEST in self._writes()[-1].headers[HEADER]
            assert self._approval(name)["state"] == "consumed"

    def _leave_reader(self) -> None:
        self._start("reader")
        self._read("reader")
        self._end("reader", "pause")

    def _leave_requests(self) -> None:
        for name in ("pending", "approved", "replaced"):
            operation = self._request_approval(name)
            if name != "pending":
                self._approve(operation)

        assert self._remove("replaced", Reply(412, {"error": "stale_version"})).status_code == 412
        self._request_approval("replaced")
        assert "approver" in self._approval("replaced")["effect"], self._approval("replaced")

    def _request_approval(self, name: str) -> Any:
        """Let the guard name the rows of a cascade, and then ask for its approval."""
        ports = [f"inventory/ports/{self._prefix}-{name}"]
        request = {"resource": f"inventory/devices/{self._prefix}-{name}", "action": "remove", "command": {}}
        response = self._remove(
            name,
            Reply(403, {"error": "out_of_scope", "scopes": ports}),
            Reply(409, {"error": "approval_required", "summary": SUMMARY, "covers": ports, **request}),
        )
        assert error_code(response) == "approval_pending", response.text
        operation = self._operation(response.json()["operation"])
        self._record["operations"][name] = operation["id"]
        return operation

    def _remove(self, name: str, *rejections: Reply) -> httpx.Response:
        with self._guard(*rejections):
            return self._send("writer", Write(f"/inventory/devices/{self._prefix}-{name}", key=""))

    def _read(self, actor: str) -> None:
        """Read a list, and then one note directly."""
        for positions in (OLDEST, ",".join(sorted(self._direct(actor)))):
            with self._guard(Reply(200, {}, {HEADER: positions})):
                self._gateway.request(
                    self._actor(actor), "GET", self._put_note(actor).path
                ).raise_for_status()

    @contextmanager
    def _guard(self, *replies: Reply) -> Iterator[None]:
        """Answer lookups as a guard does, and this history's next other requests with `replies`."""
        shop, pending = self._upstreams.shop, list(replies)
        default = shop.default

        def respond(request: Received) -> Reply:
            if "ringfence-lookup" in request.headers:
                return Reply(200, {"fenced": True, "records": {}}, {"Ringfence-Outcome": "lookup"})
            if pending and self._prefix in request.path:
                return pending.pop(0)
            return default if isinstance(default, Reply) else default(request)

        shop.default = respond
        try:
            yield
        finally:
            shop.default = default

    def _positions(self, actor: str, write: Write) -> set[str]:
        self._execute(actor, write)
        return set(self._writes()[-1].headers[HEADER].split(","))

    def _direct(self, actor: str) -> set[str]:
        return {f"{self._resource(actor)}{version}={LATEST}" for version in ("", ";7")}

    def _approval(self, name: str) -> Any:
        approval = self._operation(self._record["operations"][name])["approval"]
        return stable(self._actor("approver").call("GET", f"/v1/approvals/{approval}"))

    def _put_note(self, actor: str, **fields: Any) -> Write:
        return Write(f"/{self._resource(actor)}", method="PUT", **fields)

    def _resource(self, job: str) -> str:
        return f"inventory/notes/{self._prefix}-{job}"
