"""A mock store of documents behind a gateway, and runs that write to it."""

import subprocess
from dataclasses import dataclass
from typing import Any

import httpx

from approvals.rules.tenant import Run, Tenant
from harness import Api
from harness.gateway import Gateway, Received, Reply

from ..http_support import BEARER, Agent

DENIED = (403, "forbidden")
HELD = {"scope": "docs/**", "approval": "per_operation"}
PER_RUN = {"scope": "docs/**", "approval": "per_run"}
REJECT = 'unseen_changes = "reject"'


def budget(count: int, **fields: Any) -> dict[str, Any]:
    return {"scope": "docs/**", "approval_after": count, **fields}


def store_config(url: str, options: str = REJECT) -> str:
    """Documents are `docs/PATH`. A POST deletes a batch."""
    routes = [
        'method = "POST"\npath = "/team"\nresource = "docs/team/{/first}"\naction = "delete"\n'
        'also = [{ resource = "docs/team/{/more/*}" }]'
    ]
    names = 'path = "/{*name}"\nresource = "docs/{name}"'
    routes.append(f'method = "GET"\n{names}')
    for method in ("PUT", "DELETE"):
        routes.append(f'method = "{method}"\n{names}\naction = "{method.lower()}"')
    head = f'[upstreams.docs]\nmode = "transparent"\nurl = "{url}"\nauth = {BEARER}\n{options}\n'
    return head + "".join(f"[[upstreams.docs.routes]]\n{route}\n" for route in routes)


class Store(dict[str, bytes]):
    """Responds for a `MockUpstream`. `faults` are the responses to the next writes."""

    def __init__(self) -> None:
        super().__init__()
        self.faults: list[Reply] = []

    def __call__(self, request: Received) -> Reply:
        name = request.path.removeprefix("/")
        if request.method in ("GET", "HEAD"):
            return Reply(200, self[name]) if name in self else Reply(404)
        if self.faults:
            return self.faults.pop(0)
        if request.method == "PUT":
            self[name] = request.body
        elif request.method == "DELETE":
            self.pop(name, None)
        return Reply()


@dataclass(frozen=True)
class Writer(Agent):
    """A run without a lease. It sends no key unless a test gives one."""

    @classmethod
    def at(cls, tenant: Tenant, gateway: Gateway, **fields: Any) -> "Writer":
        return cls(tenant, gateway, Run(tenant, name="editor", **fields))

    def another(self, **fields: Any) -> "Writer":
        return self.at(self.tenant, self.gateway, **fields)

    def get(self, name: str) -> httpx.Response:
        return self.send("GET", f"/docs/{name}")

    def put(self, name: str, body: Any = b"new\n", key: str = "", method: str = "PUT") -> httpx.Response:
        return self.send(method, f"/docs/{name}", body, key=key)

    def delete(self, name: str) -> httpx.Response:
        return self.put(name, b"", method="DELETE")

    def delete_batch(self, first: str, *more: str) -> httpx.Response:
        return self.put("team", {"first": first, "more": more}, method="POST")

    def cli(self, caller: Api, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.tenant.cluster.cli(*args, token=caller.token, check=check)

    def allow(self, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.cli(self.tenant.approver, "approval", "allow", *args, check=check)
