"""Grants that need no cluster, and calls of the guard's SQL functions with them."""

import uuid
from dataclasses import dataclass
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from harness import wait_until

from .support import Json, judge, value

COMPLETE = "SELECT ringfence.complete(%s, 200, '[]', '', 'succeeded', NULL, NULL)"
# The members of an attempt that have another name in `begin_write`.
PARAMETERS = {"grant": "claims", "compare": "is_protected", "check_tables": "is_protected"}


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


def begin_write(database: psycopg.Connection, attempt: Json, **others: Any) -> tuple[Any, str]:
    """Pass the members of an attempt as typed parameters, and return the verdict and the handle."""
    arguments = {PARAMETERS.get(name, name): member for name, member in (attempt | others).items()}
    if arguments.get("check_positions") is True:
        arguments["check_positions"] = "rows"

    names = ", ".join(f"{name} => %s" for name in arguments)
    values = [Jsonb(member) if isinstance(member, dict) else member for member in arguments.values()]
    [(verdict, handle)] = database.execute(f"SELECT * FROM ringfence.begin_write({names})", values)
    return verdict, handle


def by_api(database: psycopg.Connection, grant: Grant, **fields: Any) -> bool:
    with database.transaction():
        verdict, handle = begin_write(database, grant.attempt(**fields))
        if verdict["verdict"] != "permitted":
            return False
        database.execute("SELECT ringfence.finish_write(%s, 200, '[]', '')", [handle])
        return True


def observe(database: psycopg.Connection, grant: Grant) -> None:
    value(database, "SELECT ringfence.observe(%s)", grant.claims)


def revoke(database: psycopg.Connection, grant: Grant, end_fence: int) -> None:
    announce(database, grant, ended="revoked", end_fence=end_fence)


def announce(database: psycopg.Connection, grant: Grant, **fields: Any) -> None:
    event = grant.claims | fields
    database.execute("SELECT ringfence.learn(%s, 'default', %s, 0)", [grant.cluster, Jsonb([event])])


def repeated(database: psycopg.Connection, grant: Grant) -> Grant:
    assert by_judge(database, grant) and by_judge(database, grant)
    return grant


def await_block(holder: psycopg.Connection, waiter_pid: int) -> None:
    query = f"SELECT pg_backend_pid() = ANY (pg_blocking_pids({waiter_pid}))"
    wait_until("the other transaction waits", lambda: value(holder, query))
