"""An upstream that counts effects, its gateway configuration, and writes of every shape."""

import hashlib
import itertools
import json
import uuid
from collections import Counter
from dataclasses import dataclass, field, replace

import httpx

from harness import Api
from harness.gateway import DROP, Gateway, MockUpstream, Received, Reply

from .workload import Json

SCOPE = "app/shop/**"
SECRETS = {"shop.token": "canary-7Qx4Zp9kLm4Vw2Rt"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
JSON = {"Content-Type": "application/json"}
ROUTE = """
[[upstreams.{upstream}.routes]]
method = "{method}"
path = "/{name}/{{id}}{rest}"
resource = "app/shop/{name}/{{id}}"
action = "write"
{options}
"""


@dataclass(frozen=True)
class Write:
    """A request to the gateway. The second and third segment of its path name its effect."""

    path: str
    body: str = '{"amount": 1}'
    headers: dict[str, str] = field(default_factory=JSON.copy)
    method: str = "POST"
    key: str = field(default_factory=lambda: str(uuid.uuid4()))

    @property
    def effect(self) -> str:
        return _effect("/" + self.path.split("/", 2)[2])

    def with_new_key(self) -> "Write":
        return replace(self, key=str(uuid.uuid4()))

    def send(self, gateway: Gateway, run: Api) -> httpx.Response:
        return gateway.request(run, self.method, self.path, self.body.encode(), self.key, self.headers)


class Shop(MockUpstream):
    """Applies every write that it receives, unless `next_reply` has a rejection for its effect."""

    def __init__(self) -> None:
        super().__init__()
        self.default = self._apply
        self.next_reply: dict[str, Reply] = {}
        # Contents by path. Writes do not change them, and those below `/records/` have no ETag.
        self.objects: dict[str, str | Json] = {}
        self._applied: list[str] = []
        self._serials = itertools.count(1)

    @property
    def effects(self) -> Counter[str]:
        return Counter(self._applied[:])

    @property
    def config(self) -> str:
        def upstream(name: str, approval: str) -> str:
            auth = '{ type = "bearer", secret_file = "shop.token" }'
            head = f'[upstreams.{name}]\nmode = "explicit"\nurl = "{self.url}"\n'
            return f'{head}auth = {auth}\napproval = "{approval}"\n'

        def route(
            name: str, *options: str, upstream: str = "shop", method: str = "POST", rest: str = ""
        ) -> str:
            return ROUTE.format(
                upstream=upstream, method=method, name=name, rest=rest, options="\n".join(options)
            )

        lookup = 'path = "/notes/{id}", insert_at = "/reference", expect = { "/reference" = "{operation}" }'
        return "".join(
            [
                upstream("shop", "policy"),
                route("orders", 'query = ["*"]', 'headers = ["X-Region"]'),
                route("files", "version.required = false", method="PUT", rest="/{*name}"),
                route("refunds", 'business_key = "refund-{id}-{/ticket}"'),
                route("notes", f"lookup = {{ {lookup} }}"),
                route("charges", 'idempotency = { header = "Request-Key", retention_ms = 86400000 }'),
                upstream("bank", "writes"),
                route("payouts", upstream="bank"),
                route("transfers", 'show = ["/amount", "/transfer/amount"]', upstream="bank"),
            ]
        )

    def _apply(self, request: Received) -> Reply:
        if request.method in ("GET", "HEAD"):
            return self._read(request.path)
        effect = _effect(request.path)
        reply = self.next_reply.pop(effect, None)
        if reply in (None, DROP):
            self._applied.append(effect)
        return reply or Reply(201, {"effect": effect, "serial": next(self._serials)})

    def _read(self, path: str) -> Reply:
        if (content := self.objects.get(path)) is None:
            return Reply(200, {})
        if path.startswith("/records/"):
            return Reply(200, content)
        headers = {"ETag": f'"{hashlib.sha256(json.dumps(content).encode()).hexdigest()[:32]}"'}
        return Reply(200, content.encode() if isinstance(content, str) else content, headers)


def _effect(path: str) -> str:
    return "/".join(path.partition("?")[0].split("/")[1:3])


def ordinary_writes(prefix: str) -> list[Write]:
    """Return writes that succeed at once. Most have a detail that some release normalizes or ignores."""

    def refund(name: str, ticket: str) -> Write:
        return Write(f"/shop/refunds/{prefix}-{name}", f'{{"ticket": {ticket}}}')

    orders, files = f"/shop/orders/{prefix}", f"/shop/files/{prefix}"
    return [
        Write(
            f"{orders}-json", '{"z": [1.50, 1e3, null], "a": "größer \\u00e9", "id": 123456789012345678901}'
        ),
        Write(f"{orders}-charset", headers={"Content-Type": "application/json; charset=UTF-8"}),
        Write(f"{orders}-untyped", headers={}),
        Write(f"{orders}-empty", "", {}),
        Write(f"{orders}-form", "z=1&a=x+y&a=%2B&item[]=2&item[]=1&transfer[amount]=5", FORM),
        Write(f"{orders}-query?i[][a]=1&i[][b]=2&i[][a]=3&at=10:30&q=a+b%20c&acl"),
        Write(f"{orders}-accept", headers=JSON | {"Accept": "application/vnd.shop.v2+json, */*;q=0.1"}),
        Write(f"{orders}-headers", headers=JSON | {"X-Region": "eu", "X-Undeclared": "dropped"}),
        Write(f"{orders}-credentials?password=a&github_token=b", '{"password": "c", "password_hash": "d"}'),
        Write(f"{files}-text/a%20b/topic:publish", "line\n", {"Content-Type": "text/plain"}, "PUT"),
        Write(f"/shop/notes/{prefix}-lookup", '{"price": 10.10, "a": 1}'),
        Write(f"/shop/charges/{prefix}-keyed"),
        Write(f"/shop/refunds/{prefix}-form", "ticket=8.0", FORM),
        refund("string", '"T-8"'),
        refund("integer", "8"),
        refund("decimal", "8.0"),
        refund("fraction", "8.50"),
        refund("exponent", "8e2"),
        refund("long", "123456789012345678901"),
    ]


def summary(response: httpx.Response) -> Json:
    """Return the parts of a response that every release replays."""
    headers = {name: response.headers.get(name) for name in ("content-type", "ringfence-operation")}
    return {"status": response.status_code, "body": response.text, **headers}


def assert_replays(response: httpx.Response, first: Json, write: Write) -> None:
    assert summary(response) == first, f"{write}: {first} became {summary(response)}"
    assert response.headers["idempotency-replayed"] == "true", write


def assert_executes(response: httpx.Response, write: Write) -> None:
    assert response.is_success, f"{write}: {response.text}"
    assert response.headers["idempotency-replayed"] == "false", write


def error_code(response: httpx.Response) -> str | None:
    code: str | None = response.headers.get("ringfence-error")
    return code
