"""Each input of a FastAPI route is in the fingerprint, and the route behaves as without the guard."""

import hashlib
from dataclasses import dataclass
from typing import Annotated

import pytest
from fastapi import (
    APIRouter,
    Cookie,
    Depends,
    FastAPI,
    File,
    Form,
    Header,
    Query,
    Request,
    Response,
    UploadFile,
)
from fastapi.exceptions import RequestValidationError
from fastapi.responses import HTMLResponse, JSONResponse, RedirectResponse
from psycopg import Connection
from pydantic import BaseModel, Field, SecretStr
from ringfence.guard import Write
from ringfence.guard.fastapi import guarded, install

from guard.sql.support import PREVIEW, error_of

from .support import CONCEALED, client_of, headers_for

pytestmark = pytest.mark.anyio


@dataclass
class Login:
    password: SecretStr


class Body(BaseModel):
    amount: int = 5
    remark: str | None = None
    login: Login | None = None
    pin: SecretStr | None = None


class Tracing(BaseModel):
    x_zone: str = "a"


class Public(BaseModel):
    id: str = Field(serialization_alias="ID")
    score: float = 1e20
    note: str | None = None


class Teapot(Exception):
    pass


def digest(data):
    return {"sha256": hashlib.sha256(data).hexdigest()}


def region(x_region: Annotated[str, Header()] = "eu", plan: Annotated[str, Cookie()] = "free"):
    pass


def tenant(x_tenant: Annotated[str, Header()] = "", authorization: Annotated[str, Header()] = ""):
    pass


def number(id: int):
    pass


@pytest.fixture(scope="module")
def app(guard, db):
    Db = Annotated[Connection, Depends(lambda: db)]
    app, router = FastAPI(), APIRouter()
    protect = guarded(guard, "item/{id}", "put", versioned=False, previews=True, ignore=["X-Trace"])

    @router.post("/json/{id}", dependencies=[Depends(region)])
    @protect
    def post(
        body: Body,
        db: Db,
        write: Write,
        tracing: Annotated[Tracing, Header()],
        x_mode: Annotated[str, Header()] = "",
        x_trace: Annotated[str, Header()] = "",
        x_code: Annotated[SecretStr | None, Header()] = None,
        tag: Annotated[list[str] | None, Query()] = None,
    ):
        return write.command["pin"]

    @router.post("/raw/{id}")
    @protect
    def raw(body: Body, request: Request, db: Db, write: Write):
        pass

    @router.post("/number/{id}", dependencies=[Depends(number)])
    @protect
    def numbered(db: Db, write: Write):
        pass

    @router.post("/form/{id}")
    @protect
    def form(
        db: Db,
        write: Write,
        text: Annotated[list[str], Form()],
        pin: Annotated[SecretStr | None, Form()] = None,
        upload: UploadFile | None = None,
        data: Annotated[bytes, File()] = b"",
    ):
        return [text, upload and upload.file.read().decode(), data.decode()]

    app.include_router(router, dependencies=[Depends(tenant)])
    install(app)
    return app


@pytest.fixture
def send(app, name):
    """Send requests that all have one idempotency key."""
    common = headers_for(name, {})
    del common["Content-Type"]

    async def send(path="json", headers=None, **options):
        return await client_of(app).post(f"/{path}/{name}", headers=common | (headers or {}), **options)

    send.headers = common
    return send


async def test_declared_inputs_cannot_replay_another_request(send):
    body = {"login": {"password": "a"}}
    assert (await send(json=body)).status_code == 200
    variants = [{"headers": {name: "x"}} for name in ("X-Mode", "X-Region", "X-Tenant", "X-Zone", "X-Code")]
    variants += [{"headers": {"Cookie": "plan=pro"}}, {"params": {"tag": "x"}}]
    variants += [{"json": body | {"remark": None}}, {"json": {"login": {"password": "b"}}}]
    replayed = [each for each in variants if (await send(**{"json": body} | each)).status_code != 422]
    assert replayed == []
    assert error_of(await send(json=body, params={"other": "x"})) == (400, "unknown_field")
    harmless = {"X-Trace": "x", "Authorization": "Bearer x", "Cookie": "other=x", "X-Other": "x"}
    assert (await send(json=body | {"amount": 5}, headers=harmless)).headers[
        "ringfence-outcome"
    ] == "replayed"


async def test_command_shows_inputs_but_no_secrets(send):
    defaults = {"amount": 5, "remark": None, "login": None, "pin": None}
    assert (await send(json={}, headers=PREVIEW)).json()["command"] == defaults
    headers = PREVIEW | {"X-Mode": "force", "X-Code": "c", "Cookie": "plan=pro"}
    preview = await send(json={"pin": "p", "remark": None}, headers=headers, params={"tag": ["a", "b"]})
    assert preview.json()["command"] == {
        "body": defaults | {"pin": CONCEALED},
        "query": {"tag": ["a", "b"]},
        "headers": {"x-mode": "force", "x-code": CONCEALED},
        "cookies": {"plan": CONCEALED},
        "nulls": [["remark"]],
    }
    assert (await send(json={"pin": "p"})).json() == "p"


async def test_unknown_members_count_only_if_the_handler_can_read_them(send):
    for path, expected in (("json", None), ("raw", {"force": True})):
        preview = await send(path, PREVIEW, json={"force": True})
        assert preview.json()["command"].get("members") == expected


async def test_resource_uses_the_path_parameter_of_a_dependency(app):
    response = await client_of(app).post("/number/07", headers=headers_for("07", {}))
    assert error_of(response) == (403, "out_of_scope")


async def test_multipart_form_is_fingerprinted_by_its_content(send):
    data, files = {"text": ["a", "b"], "pin": "p"}, {"upload": ("u.txt", b"one"), "data": ("d.txt", b"two")}
    command = (await send("form", PREVIEW, data=data, files=files)).json()["command"]
    assert (command["text"], command["pin"]) == (["a", "b"], CONCEALED)
    assert command["upload"] == {"filename": "u.txt", "media_type": "text/plain", **digest(b"one")}
    for expected in ("created", "replayed"):  # Each has another boundary.
        response = await send("form", data=data, files=files)
        assert (response.headers["ringfence-outcome"], response.json()) == (
            expected,
            [["a", "b"], "one", "two"],
        )
    changed = await send("form", data=data, files=files | {"data": ("d.txt", b"three")})
    assert error_of(changed) == (422, "fingerprint_conflict")


def build(protect, Writer, db):
    app, router = FastAPI(default_response_class=HTMLResponse), APIRouter()
    app.add_exception_handler(Teapot, lambda *_: JSONResponse("tea", 418))
    app.add_exception_handler(RequestValidationError, lambda *_: JSONResponse("invalid", 400))

    def connect(response: Response):
        response.headers["X-Quota"] = "9"
        return db

    def route(path, result, owner=router, **options):
        def handler(
            id: str,
            body: Body,
            write: Writer,
            response: Response,
            db: Annotated[Connection, Depends(connect)],
        ):
            """The description."""
            return result(response)

        owner.post(f"/{path}/{{id}}", **options)(protect(handler))

    def accept(response):
        response.status_code = 202
        response.set_cookie("a", "1")
        response.set_cookie("b", "2")
        return "accepted"

    def refuse(response):
        raise Teapot

    model = {"response_model": Public, "response_model_exclude_none": True, "status_code": 201}
    route("model", lambda _: {"id": "a", "private": 1}, response_class=JSONResponse, **model)
    route("default", lambda _: "<p>")
    route("redirect", lambda _: "/elsewhere", response_class=RedirectResponse)
    route("empty", lambda _: None, status_code=204)
    route("injected", accept)
    route("handler", refuse)
    app.include_router(router)
    install(app)
    return app


async def test_route_behaves_as_without_the_guard(guard, db, name):
    plain = build(lambda handler: handler, Annotated[None, Depends(lambda: None)], db)
    protected = build(guarded(guard, "item/{id}", "put", versioned=False), Write, db)

    async def observe(app, path, body, headers):
        response = await client_of(app).post(f"/{path}/{name}", headers=headers, json=body)
        sent = [
            pair for pair in response.headers.multi_items() if not pair[0].startswith(("ringfence", "idem"))
        ]
        return response.status_code, sorted(sent), response.content

    cases = [(path, {}) for path in ("model", "default", "redirect", "empty", "injected", "handler")]
    for path, body in [*cases, ("model", {"amount": "x"})]:
        headers = headers_for(name, {})
        expected = await observe(plain, path, body, headers)
        assert await observe(protected, path, body, headers) == expected, path
        if path != "injected":  # A replay has no cookies.
            assert await observe(protected, path, body, headers) == expected, path
    document = protected.openapi()
    assert all(item["post"].pop("x-ringfence") for item in document["paths"].values())
    assert document == plain.openapi()
