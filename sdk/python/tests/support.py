"""A cluster whose responses a test scripts, and a clock that moves only during a sleep."""

import base64
import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, cast

import httpx

from ringfence._common.io import BlockingIo
from ringfence._lease.lease import LeaseState
from ringfence._lease.run import RunState
from ringfence._transport.credential import Credential
from ringfence._transport.session import Call, Nodes, Reply, Session
from ringfence.errors import Error, from_problem

URL = "http://shop.test/orders"
CREATOR_TOKEN = "creator"
RUN_TOKEN = f"header.{base64.urlsafe_b64encode(json.dumps({'sub': 'run_1'}).encode()).decode()}.signature"
# These turn an endless retry into a failure.
MAX_REQUESTS = 200
MAX_CLOCK_READS = 2000

_CATEGORIES = {
    400: "invalid",
    401: "unauthorized",
    403: "forbidden",
    404: "not_found",
    409: "conflict",
    410: "gone",
    503: "unavailable",
}


def vectors(name: str) -> Any:
    return json.loads((Path(__file__).parents[2] / f"vectors/{name}.json").read_bytes())["cases"]


def problem(status: int, code: str, **fields: object) -> Error:
    return from_problem({"status": status, "error": code, "category": _CATEGORIES[status], **fields})


def response(
    status: int, body: object = None, request: httpx.Request | None = None, **headers: str
) -> httpx.Response:
    """A keyword such as `state` stands for the header `Ringfence-State`."""
    named = {f"Ringfence-{name}": value for name, value in headers.items()}
    return httpx.Response(status, json=body, headers=named, request=request or httpx.Request("POST", URL))


def response_from(vector: Any) -> httpx.Response:
    headers = {"Content-Type": "application/problem+json"} if "body" in vector else {}
    return httpx.Response(
        vector["status"],
        json=vector.get("body"),
        headers=headers | vector.get("headers", {}),
        request=httpx.Request("POST", URL),
    )


class Clock:
    def __init__(self) -> None:
        self.elapsed_s = 0.0
        self._reads = 0

    def now(self) -> float:
        self._reads += 1
        assert self._reads < MAX_CLOCK_READS
        return 1000 + self.elapsed_s

    def sleep(self, delay_s: float) -> None:
        self.elapsed_s += delay_s


class _Io(BlockingIo):
    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def sleep(self, delay_s: float) -> None:
        self._clock.sleep(delay_s)


class Sent(NamedTuple):
    route: str
    body: Any
    key: str | None
    token: str | None


class Cluster:
    """Takes the place of `Nodes`. A route is a method and a path, as in `GET /v1/runs`."""

    urls = ("http://cluster.test",)
    preferred = 0

    def __init__(self) -> None:
        self.clock = Clock()
        self.blocking_io = _Io(self.clock)
        self.session: Session = _Session(cast(Nodes, self), Credential(CREATOR_TOKEN), blocking=True)
        self.requests: list[Sent] = []
        self._scripts: dict[str, list[object]] = {}

    def on(self, route: str, *responses: object) -> None:
        """Each response is a body, an exception, or a function that returns either. The last one repeats."""
        self._scripts[route] = list(responses)

    def sent(self, route: str) -> list[Sent]:
        return [each for each in self.requests if each.route == route]

    @property
    def writes(self) -> list[str]:
        return [each.route for each in self.requests if not each.route.startswith("GET ")]

    def respond(self, request: Sent) -> object:
        self.requests.append(request)
        assert len(self.requests) < MAX_REQUESTS
        assert request.route in self._scripts, f"unexpected request {request}"

        script = self._scripts[request.route]
        result = script.pop(0) if len(script) > 1 else script[0]
        result = result() if callable(result) else result
        if isinstance(result, BaseException):
            raise result
        return result

    def held_lease(self) -> LeaseState:
        """Return a lease that never expires, and so needs no renewal thread."""
        run = RunState(self.session, {})
        run.id, run._session = "run_1", self.session.with_token(RUN_TOKEN)
        lease = LeaseState(run, {}, blocking=True)
        lease._granted = {"id": "lease_1", "fence": 1, "write_set": [{"scope": "orders/1"}]}
        lease.hold.id, lease.hold.grant = "lease_1", "grant_1"
        return lease


@dataclass(frozen=True)
class _Session(Session):
    async def send(self, call: Call, extra_s: float = 0) -> Reply:
        request = Sent(f"{call.method} {call.path}", call.body, call.key, self.token)
        return Reply(cast(Cluster, self.nodes).respond(request), 0)

    async def send_once(self, call: Call, node: int, timeout_s: float) -> Reply:
        return await self.send(call)


def expand_positions(text: str) -> str:
    """Replace the abbreviations of read positions, which sdk/vectors/README.md explains."""
    epochs = {name: "1" + name.lower() * 19 for name in "ABCD"}
    epochs |= {"X": "e" * 20, "Y": "f" * 20, "Z": "f" * 11 + "e" * 9}
    return re.sub(r"([A-DX-Z])(\d)", lambda match: f"{epochs[match[1]]}.{match[2]:0>13}", text)
