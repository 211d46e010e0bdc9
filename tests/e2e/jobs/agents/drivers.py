"""Runs the rule of either SDK without a framework. sdk/typescript/test/agents/driver.js mirrors `Python`.

A tool's body is a list of operations, and its result is that of the last one. `runs` has another
body for each run of its tool.
"""

import asyncio
import itertools
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any
from uuid import uuid4

import httpx
import requests
import ringfence
from ringfence._common.dual import block
from ringfence.agents import Refused
from ringfence.agents._checks.decisions import Roles
from ringfence.agents._common.calls import Call, Ending, Framework
from ringfence.agents._execution.rule import Rule

from harness.api import HTTP

from .shop import Order, Shop

POSITION = "Ringfence-Read-Position"
Json = dict[str, Any]
Driver = Callable[[Json], Json]


class Python:
    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self._workers: dict[str, tuple[ringfence.TakenLease, Rule]] = {}

    def __call__(self, command: Json) -> Json:
        try:
            return self._take(command) if command["op"] == "take" else self._run(command)
        except Exception as error:
            calls = [asdict(call) for call in getattr(error, "calls", ())]
            approvals = list(getattr(error, "approvals", ()))
            return {"error": type(error).__name__, "text": str(error), "calls": calls, "approvals": approvals}

    def _take(self, command: Json) -> Json:
        options = {"attempt": command["attempt"], "moved": command["moved"]}
        lease = self._shop.client.take(command["assignment"], ttl=120, **options).acquire()
        self._workers[command["worker"]] = (
            lease,
            Rule(lease._state.held_job, Roles(**command["roles"]), Framework()),
        )
        return {}

    def _run(self, command: Json) -> Json:
        lease, rule = self._workers[command["worker"]]
        match command["op"]:
            case "call":
                call, body = Call(**command["call"]), command["body"]
                outcome = block(
                    rule.call(lambda: call, lambda: [self._do(lease, op) for op in body][-1], True)
                )
                error = "Error" if outcome.is_error else None
                return {"text": str(outcome.value), "receipts": list(outcome.receipts), "error": error}
            case "finish":
                held = block(rule.finish(Ending(), lambda call: call.tool in command["dismiss"], ()))
                return {"calls": list(map(asdict, held)), "dismissed": list(map(asdict, rule.dismissed))}
            case "finishAsync":
                names = command["dismiss"]
                block(rule.finish(Ending(), lambda call: asyncio.sleep(0.001, call.tool in names), ()))
            case "unwrapped":
                self._do(lease, command["body"])
            case "check":
                rule.check()
            case "pause":
                lease.pause()
            case "leave":
                lease.__exit__(None)
        return {}

    def _send(self, lease: ringfence.TakenLease, op: Json) -> Any:
        options = {"method": op["method"], "url": op["url"], "json": op.get("json")}
        if op.get("via") == "guard":
            options["auth"] = ringfence.GuardAuth(lease, read=op.get("read", False))
        elif op.get("via") or op["url"].startswith(self._shop.front.url):
            options["auth"] = ringfence.GatewayAuth(lease, url=op["url"])
        if "headers" in op:
            options["headers"] = op["headers"]
        if "position" in op:
            options["headers"] = {POSITION: self._send(lease, op["position"]).headers[POSITION]}
        if "etag" in op:
            options["headers"] = {"If-Match": self._send(lease, op["etag"]).headers["ETag"]}

        async def send_async() -> Any:
            async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
                return await client.request(**options)

        if op.get("client") == "requests":
            with requests.Session() as session:
                session.trust_env = False
                return session.request(**options)
        return asyncio.run(send_async()) if op.get("client") else HTTP.request(**options)

    def _do(self, lease: ringfence.TakenLease, op: Json) -> Any:
        if "url" in op:
            response = self._send(lease, op)
            if not op.get("unchecked"):
                response.raise_for_status()
            if "MCP-Protocol-Version" in op.get("headers", ()) and '"isError":true' in response.text:
                raise RuntimeError(response.text)
            return response.text
        if "runs" in op:
            return [self._do(lease, each) for each in op["runs"].pop(0)][-1]
        if "step" in op:
            with suppress(*[httpx.HTTPError] if op.get("caught") else []):
                return lease.step(op["step"], lambda: self._do(lease, op["effect"]), **op.get("options", {}))
            return "ignored"
        if "retry_on_conflict" in op:
            return lease.retry_on_conflict(self._do, lease, op["retry_on_conflict"])
        if "once" in op:
            resource, action = op.get("resource", f"order/{lease.job}/card"), op.get("action", "pay")
            pay = lease.once(resource, action, slot=lease.job, approval_wait=0)
            return pay(lambda words: self._do(lease, op["effect"]))(op["once"])
        if "refuse" in op:
            raise Refused(op["refuse"])
        if "raise" in op:
            raise ringfence.NoEffect if op["raise"] == "NoEffect" else RuntimeError(op["raise"])
        if "return" in op:
            return {"large": "x" * 40_000, "opaque": object(), "secret": lease._state.run.session.token}[
                op["return"]
            ]
        return json.dumps(self(op))


@dataclass
class Result:
    text: str = ""
    error: str | None = None
    receipts: list[str] = field(default_factory=list)
    calls: list[Json] = field(default_factory=list)
    dismissed: list[Json] = field(default_factory=list)
    approvals: list[str] = field(default_factory=list)

    @property
    def unapplied(self) -> list[tuple[str, int]]:
        """The state of each call that a successful `finish` has returned, and the number of later writes."""
        assert not self.error, self.text
        return [
            (each["state"], len(each.get("later_writes") or each.get("laterWrites") or ()))
            for each in self.calls
        ]

    @property
    def is_held(self) -> bool:
        return self.text.startswith("Not sent.")


class Worker:
    """One attempt, which replaces the previous one at once."""

    _attempts = itertools.count(1)

    def __init__(self, driver: Driver, order: Order, moved: dict[str, str] | None = None) -> None:
        self._driver, self._order, self._id = driver, order, uuid4().hex
        roles = {"reads": ["read"], "delegates": ["billing", "packing"], "guarded": ["add", "save"]}
        options = {"attempt": next(self._attempts), "roles": roles, "moved": moved or {}}
        taken = self.send("take", assignment=order.assignment, **options)
        assert not taken.error, taken.text

    def send(self, op: str, **fields: Any) -> Result:
        return self.run({"op": op, "worker": self._id, **fields})

    def run(self, command: Json) -> Result:
        return Result(**self._driver(command))

    def command(
        self, tool: str, arguments: Json, body: list[Json], *seen: Result, reply: str = "", position: int = 0
    ) -> Json:
        """Describe a call, by default in a new reply, whose conversation has the results `seen`."""
        receipts = [receipt for result in seen for receipt in result.receipts]
        call = Call(tool, arguments, reply or uuid4().hex, position, receipts)
        return {"op": "call", "worker": self._id, "call": asdict(call), "body": body}

    def call(self, tool: str, body: list[Json], *seen: Result, **place: Any) -> Result:
        return self.run(self.command(tool, {}, body, *seen, **place))

    def post(self, action: str, path: str = "rows") -> Json:
        return {"method": "POST", "url": f"{self._order.url}/{path}", "json": {"action": action}}

    def sql(self) -> Json:
        """Write past the gateway."""
        return self.post("sql") | {"url": f"{self._order.shop.upstream.url}/{self._order.name}/rows"}

    def get(self) -> Json:
        return {"method": "GET", "url": f"{self._order.url}/note"}

    def adding(self, action: str, *seen: Result, **place: Any) -> Json:
        return self.command("add", {"action": action}, [self.post(action)], *seen, **place)

    def add(self, action: str, *seen: Result, **place: Any) -> Result:
        return self.run(self.adding(action, *seen, **place))

    def read(self, *seen: Result, **place: Any) -> Result:
        return self.call("read", [self.get()], *seen, **place)

    def save(self, text: str, *seen: Result) -> Result:
        put = self.get() | {"method": "PUT", "json": {"text": text}}
        return self.run(self.command("save", {"text": text}, [put], *seen))

    def finish(self, *dismiss: str) -> Result:
        return self.send("finish", dismiss=dismiss)
