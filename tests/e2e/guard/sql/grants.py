"""Grants that need no cluster, and calls of the guard's SQL functions with them."""

import uuid
from dataclasses import dataclass
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from harness import wait_until

from .support import Json, judge, value

COMPLETE = "SELECT ringfence.complete(%s, 200, '[]', '', 'succeeded', NULL, NULL)"


@dataclass(frozen=True)
class Grant:
    """`scopes` maps each scope to its mode. Each test has its own cluster."""

    cluster: str
    fence: int
    scopes: dict[str, str]
    incarnation: str = "first"
    holder: str = "a"
    issued_unix_s: int = 0

    @property
    def claims(self) -> Json:
        return {
            "iss": self.cluster,
            "inc": self.incarnation,
            "tenant": "default",
            "sub": "run",
            "principal": "planner",
            "lease": f"lse_{self.fence}{self.holder}",
            "fence": self.fence,
            "scopes": [{"s": scope, "m": mode} for scope, mode in self.scopes.items()],
            "iat": self.issued_unix_s,
            "exp": 2**40,
        }

    def attempt(self, **fields: Any) -> Json:
        resource = next(iter(self.scopes)).removesuffix("/**")
        command = {"key": str(uuid.uuid4()), "fingerprint": "f", "resource": resource, "action": "put"}
        return {"grant": self.claims, **command, **fields}

    def pass_arguments(self, **fields: Any) -> list[object]:
        """Compute the arguments of `ringfence.pass`, as the Rust guard does."""
        locks: set[str] = set()
        modes: dict[str, set[str]] = {}
        for scope, mode in self.scopes.items():
            segments = scope.removesuffix("/**").split("/")
            prefixes = ["/".join(segments[: end + 1]) for end in range(len(segments))]
            locks.update(prefixes, [scope.removesuffix("**")])
            for name in [prefixes[-1], *(f"{prefix}/**" for prefix in prefixes)]:
                modes.setdefault(name, set()).add(mode)
        only = [[name for name in modes if modes[name] == {mode}] for mode in "so"]
        subtrees = {scope[:-3]: mode for scope, mode in self.scopes.items() if scope.endswith("/**")}
        ranges = [[f"{resource}{end}" for resource in subtrees] for end in "/0"]
        attempt = self.attempt(**fields)
        names = [self.claims[name] for name in ("iss", "tenant", "inc", "lease", "fence", "principal")]
        arrays = [sorted(locks), list(self.scopes), list(modes), *only, *ranges, list(subtrees.values())]
        return [*names, attempt["key"], attempt["resource"], *arrays]


def by_judge(database: psycopg.Connection, grant: Grant, **fields: Any) -> bool:
    """Write as a released SDK does, and return whether the write was admitted."""
    attempt = grant.attempt(**fields)
    with database.transaction():
        is_permitted = judge(database, attempt) == "permitted"
        return is_permitted and bool(value(database, "SELECT ringfence.finish(%s, 200)", attempt))


def enter(database: psycopg.Connection, attempt: Json) -> Any:
    return value(database, "SELECT ringfence.enter(%s, %s->>'resource', 1)", attempt, attempt)


def by_enter(database: psycopg.Connection, grant: Grant, **fields: Any) -> bool:
    attempt = grant.attempt(**fields)
    with database.transaction():
        verdict = enter(database, attempt)
        ending = COMPLETE if "record_deferred" in verdict else "SELECT ringfence.finish(%s, 200)"
        return verdict["verdict"] == "permitted" and bool(value(database, ending, attempt))


def by_pass(database: psycopg.Connection, grant: Grant, **fields: Any) -> bool:
    try:
        with database.transaction():
            database.execute(
                f"SELECT ringfence.pass({', '.join(['%s'] * 16)})", grant.pass_arguments(**fields)
            )
    except psycopg.DatabaseError as error:
        assert error.sqlstate == "RF001"
        return False
    return True


def observe(database: psycopg.Connection, grant: Grant) -> None:
    value(database, "SELECT ringfence.observe(%s)", grant.claims)


def revoke(database: psycopg.Connection, grant: Grant, end_fence: int) -> None:
    announce(database, grant, ended="revoked", end_fence=end_fence)


def announce(database: psycopg.Connection, grant: Grant, **fields: Any) -> None:
    event = grant.claims | fields
    database.execute("SELECT ringfence.learn(%s, 'default', %s, 0)", [grant.cluster, Jsonb([event])])


def repeated(database: psycopg.Connection, grant: Grant) -> Grant:
    assert by_judge(database, grant) and by_judge(database, grant) and by_pass(database, grant)
    return grant


def await_block(holder: psycopg.Connection, waiter_pid: int) -> None:
    query = f"SELECT pg_backend_pid() = ANY (pg_blocking_pids({waiter_pid}))"
    wait_until("the other transaction waits", lambda: value(holder, query))
