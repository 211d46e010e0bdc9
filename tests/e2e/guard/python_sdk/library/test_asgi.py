"""The FastAPI and Starlette decorators keep their frameworks' behaviour."""

from typing import Annotated

import psycopg
import pytest
from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, HTTPException, Response
from psycopg_pool import AsyncConnectionPool
from pydantic import BaseModel, SecretStr
from ringfence.guard import DISCOVERY_PATH, Write, starlette
from ringfence.guard.fastapi import guarded, install
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session
from starlette.applications import Starlette
from starlette.endpoints import HTTPEndpoint
from starlette.routing import Mount, Route

from guard.sql.support import CREATE, PREVIEW, error_of

from .support import CONCEALED, client_of, create, headers_for

pytestmark = pytest.mark.anyio


class Item(BaseModel):
    fail: bool = False
    tags: set[str] = set()
    password: SecretStr | None = None


class Public(BaseModel):
    id: str


async def discovered(client):
    return [(route["method"], route["path"]) for route in (await client.get(DISCOVERY_PATH)).json()["routes"]]


@pytest.fixture
def sent():
    return []


@pytest.fixture
def client(guard, shared_dsn, sent):
    app, router = FastAPI(), APIRouter()
    install(app)
    engine = create_engine(
        "postgresql+psycopg://", creator=lambda: psycopg.connect(shared_dsn), poolclass=NullPool
    )

    def open_session():
        with Session(engine) as session, session.begin():
            yield session

    Db = Annotated[Session, Depends(open_session)]

    @router.put("/items/{id}", status_code=201, response_model=Public)
    @router.patch("/items/{id}")
    @guarded(guard, "item/{id}", "put", previews=True)
    def put(id: str, item: Item, db: Db, write: Write, response: Response, tasks: BackgroundTasks):
        db.execute(text("INSERT INTO items VALUES (:id, :version)"), {"id": id, "version": create(write)})
        tasks.add_task(sent.append, id)
        if item.fail:
            raise HTTPException(418)
        response.set_cookie("session", "secret")
        response.headers["Location"] = f"/v1/items/{id}"
        return {"id": id, "private": True}

    @router.delete("/numbers/{id}", status_code=204)
    @guarded(guard, "item/{id}", "delete", versioned=False)
    def delete(id: int, db: Db, write: "Write") -> None:
        pass

    @router.post("/blocking/{id}")
    @guarded(guard, "item/{id}", "put")
    async def blocking(db: Db, write: Write):
        write.next_version(None)

    @router.post("/unguarded")
    def unguarded(item: Item):
        pass

    app.include_router(router, prefix="/v1")
    return client_of(app)


async def test_response_is_filtered_and_replayed_without_cookies(client, name, stored, sent):
    url, headers = f"/v1/items/{name}", headers_for(name)
    await client.put(url, headers=headers | PREVIEW, json={})
    assert (stored(), sent) == (False, [])
    first, retry = [await client.put(url, headers=headers, json=body) for body in ({}, {"fail": False})]
    for response in (first, retry):
        assert (response.status_code, response.json(), response.headers["location"]) == (
            201,
            {"id": name},
            url,
        )
    assert ("set-cookie" in first.headers, "set-cookie" in retry.headers) == (True, False)
    assert (stored(), sent) == (True, [name])


async def test_http_exception_rolls_back_but_keeps_the_fence(client, name, stored, sent):
    url, older, newer = f"/v1/items/{name}", headers_for(name), headers_for(name)
    assert (await client.put(url, headers=newer, json={"fail": True})).status_code == 418
    assert error_of(await client.put(url, headers=older, json={})) == (409, "stale_fence")
    assert (stored(), sent) == (False, [])


async def test_command_has_secrets_sorted_sets_and_no_defaults_for_patch(client, name):
    body = {"tags": list("dbeca"), "password": "x"}
    command = {"tags": list("abcde"), "password": CONCEALED}
    for send, expected in ((client.patch, command), (client.put, command | {"fail": False})):
        preview = await send(f"/v1/items/{name}", headers=headers_for(name, CREATE | PREVIEW), json=body)
        assert preview.json()["command"] == expected


async def test_resource_uses_the_validated_path_parameter(client):
    assert error_of(await client.delete("/v1/numbers/07", headers=headers_for("07", {}))) == (
        403,
        "out_of_scope",
    )
    deleted = await client.delete("/v1/numbers/07", headers=headers_for("7", {}))
    assert (deleted.status_code, deleted.content) == (204, b"")


async def test_async_handler_can_use_a_blocking_session(client, name):
    url, headers = f"/v1/blocking/{name}", headers_for(name)
    outcomes = [(await client.post(url, headers=headers)).headers["ringfence-outcome"] for _ in range(2)]
    assert outcomes == ["created", "replayed"]


async def test_only_guarded_routes_are_declared_and_changed(client):
    paths = (await client.get("/openapi.json")).json()["paths"]
    assert paths["/v1/items/{id}"]["put"]["x-ringfence"]["resource"] == "item/{id}"
    assert "x-ringfence" not in paths["/v1/unguarded"]["post"]
    assert ("DELETE", "/v1/numbers/{id}") in await discovered(client)
    assert (await client.post("/v1/unguarded", json=[])).status_code == 422


@pytest.mark.parametrize("kind", ["function", "class"])
async def test_starlette_endpoint(guard, shared_dsn, name, stored, kind):
    pool = AsyncConnectionPool(shared_dsn, min_size=1, open=False)

    @starlette.guarded(guard, "item/{id}", "put", database=pool.connection)
    async def put(request, write):
        await write.db.execute(
            "INSERT INTO items VALUES (%s, %s)", [request.path_params["id"], create(write)]
        )

    class Endpoint(HTTPEndpoint):
        @starlette.guarded(guard, "item/{id}", "put", database=lambda: psycopg.connect(shared_dsn))
        def put(self, request, write):
            write.db.execute("INSERT INTO items VALUES (%s, %s)", [request.path_params["id"], create(write)])

    routes = [Route("/function/{id:str}", put, methods=["PUT"]), Route("/class/{id:path}", Endpoint)]
    app, headers = Starlette(routes=[Mount("/v1", routes=routes)]), headers_for(name)
    starlette.install(app)
    async with pool, client_of(app) as client:
        for expected in ("created", "replayed"):
            assert (await client.put(f"/v1/{kind}/{name}", headers=headers)).headers[
                "ringfence-outcome"
            ] == expected
        assert await discovered(client) == [("PUT", "/v1/function/{id}"), ("PUT", "/v1/class/{*id}")]
    assert stored()
