"""Credentials are not part of a command, and the approvals and records of every release still match."""

import hashlib
from typing import Annotated

import pytest
from fastapi import Cookie, Depends, FastAPI, Header
from psycopg import Connection
from pydantic import BaseModel, Secret, SecretStr
from ringfence.fingerprint import fingerprint
from ringfence.guard import Write
from ringfence.guard.fastapi import guarded, install

from guard.sql.support import PREVIEW

from .support import CONCEALED, approved, client_of, headers_for

pytestmark = pytest.mark.anyio

Text = Annotated[str, Header()]


def digest(text):
    return {"sha256": hashlib.sha256(text.encode()).hexdigest()}


SENT = {"password": "p", "pin": 7}
PLAIN = SENT | {"remark": None}
DIGESTED = PLAIN | {"password": digest("p"), "pin": digest("7")}
WITH_TOKEN = {"body": DIGESTED, "headers": {"x-token": digest("t")}}
WITH_AUTHOR = {"body": DIGESTED, "headers": {"x-author": digest("x")}}


class Body(BaseModel):
    password: SecretStr
    pin: Secret[int]
    remark: str | None = None


def user(x_token: Text, x_card_token: Text = "", session_id: Annotated[str, Cookie()] = ""):
    pass


def verify(x_acme_token: Text = "", user_agent: Text = "", x_partition_key: Text = "", x_author: Text = ""):
    pass


@pytest.fixture
def send(guard, db, name):
    app = FastAPI(dependencies=[Depends(verify)])

    def handler(
        body: Body,
        db: Annotated[Connection, Depends(lambda: db)],
        user: Annotated[None, Depends(user)],
        write: Write,
        x_secret: Text = "",
    ):
        pass

    for path, action, names in (("items", "put", []), ("bound", "bind", ["X-Token"])):
        protect = guarded(guard, "item/{id}", action, versioned=False, previews=True, command_headers=names)
        app.post(f"/{path}/{{id}}")(protect(handler))
    install(app)

    async def send(headers, path="items", **changes):
        headers = {"X-Token": "t"} | headers
        client = client_of(app)
        del client.headers["user-agent"]
        response = await client.post(f"/{path}/{name}", headers=headers, json=SENT | changes)
        body = response.json() or {}
        return body.get("command") or body.get("error") or response.headers["ringfence-outcome"]

    return send


async def test_retry_may_change_only_what_identifies_the_caller(send, name):
    headers = headers_for(name, {})
    assert await send(headers | PREVIEW) == PLAIN | {"password": CONCEALED, "pin": CONCEALED}
    assert await send(headers) == "created"
    caller = {"X-Token": "new", "X-Acme-Token": "a", "User-Agent": "b", "Cookie": "session_id=c"}
    assert await send(headers | caller) == "replayed"
    for header in ("X-Card-Token", "X-Partition-Key", "X-Author", "X-Secret"):
        assert await send(headers | {header: "x"}) == "fingerprint_conflict", header


async def test_command_headers_keeps_a_credential_in_the_command(send, name):
    headers = headers_for(name, {})
    assert (await send(headers | PREVIEW, "bound"))["headers"] == {"x-token": CONCEALED}
    assert await send(headers, "bound") == "created"
    assert await send(headers | {"X-Token": "new"}, "bound") == "fingerprint_conflict"


@pytest.mark.parametrize("command", [PLAIN, DIGESTED, WITH_TOKEN])
async def test_approval_matches_in_each_form(send, name, command, caplog):
    headers = approved(name, command)
    assert await send(headers, password="q") == "approval_mismatch"
    assert await send(headers | {"X-Author": "x"}) == "approval_mismatch"
    assert ("x-author" in caplog.text) == (command is PLAIN)
    assert [await send(headers), await send(headers)] == ["created", "replayed"]


async def test_approval_of_a_null_covers_sending_it(send, name):
    headers = approved(name, PLAIN)
    assert [await send(headers, remark=None) for _ in range(2)] == ["created", "replayed"]


@pytest.mark.parametrize(
    ("command", "extra"),
    [(PLAIN, {"X-Author": "x"}), (WITH_TOKEN, {}), (WITH_AUTHOR, {"X-Author": "x"})],
    ids=["0.1.1", "0.1.2", "0.1.9"],
)
async def test_record_of_an_earlier_release_is_replayed(send, db, name, command, extra):
    headers, resource = headers_for(name, extra), f"item/{name}"
    assert await send(headers) == "created"
    db.execute(
        "UPDATE ringfence.operations SET fingerprint = %s, headers = '[]' WHERE resource = %s",
        [fingerprint("default", resource, "put", command), resource],
    )
    assert [await send(headers), await send(headers, pin=8)] == ["replayed", "fingerprint_conflict"]
