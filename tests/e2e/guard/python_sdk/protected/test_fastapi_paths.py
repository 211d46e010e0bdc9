"""The resources, actions and warnings that `guard_router` derives from an application's paths."""

from typing import Annotated, Any

import pytest
from fastapi import APIRouter, Depends, FastAPI
from fastapi.testclient import TestClient
from ringfence.guard import DISCOVERY_PATH
from ringfence.guard.fastapi import guard_router, install

from .store import BOT, PATH, POSITION, RESOURCE, Item, models, set_price

READ = BOT | {"Ringfence-Read": "true"}


@pytest.fixture
def open_session(store):
    def open_session():
        with store.sessions() as db:
            yield db

    return open_session


@pytest.fixture
def guard_routers(store, open_session):
    return lambda *routers, **options: guard_router(
        store.guard, *routers, models=models, database=open_session, **options
    )


@pytest.fixture
def router(open_session):
    router, Db = APIRouter(), Annotated[Any, Depends(open_session)]

    @router.get("/{id}")
    def read(id: int, db: Db):
        return db.get(Item, id).cents

    @router.put("/{id}")
    def edit(id: int, db: Db):
        set_price(db, id=id)

    router.post("/{id}/publish")(lambda id: None)
    return router


def including(router, *prefixes):
    app = FastAPI()
    for prefix in prefixes:
        app.include_router(router, prefix=prefix)
    return app


def app_with(*routes):
    app = FastAPI()
    for route in routes:
        method, path = route.split()
        app.add_api_route(path, lambda: None, methods=[method])
    return app


def declared(http, *members):
    routes = http.get(DISCOVERY_PATH).json()["routes"]
    return {
        f"{it['method']} {it['path']}": tuple(map(it.get, members or ("resource", "action"))) for it in routes
    }


def is_direct(http, path):
    return "=" in http.get(path, headers=READ).headers[POSITION]


@pytest.mark.matrix
@pytest.mark.parametrize("prefixes", [("/items", "/drafts"), ("/drafts", "/items")])
def test_each_path_of_a_router_has_its_own_resource(store, router, guard_routers, prefixes):
    guard_routers(app := including(router, *prefixes), direct={PATH: RESOURCE})
    with TestClient(app) as store.http:
        assert declared(store.http) == {
            "PUT /items/{id}": (RESOURCE, "edit"),
            "PUT /drafts/{id}": ("store/@put/drafts/{id}", "edit"),
            "POST /items/{id}/publish": (RESOURCE, "publish.post"),
            "POST /drafts/{id}/publish": ("store/@post/drafts/{id}/publish", "publish.post"),
        }

        headers = store.stale_headers()
        for path, status in (("/drafts/1", 412), ("/items/1", 200)):
            positions = f"{headers[POSITION]},{store.http.get(path, headers=READ).headers[POSITION]}"
            assert store.put(store.headers("store/items/1") | {POSITION: positions}).status_code == status


@pytest.mark.matrix
def test_a_handlers_options_and_exclusion_hold_at_each_of_its_paths(store, router, guard_routers):
    options = {"PUT /items/{id}": {"summary": False, "resource": "store/prices/{id}"}}
    app = including(router, "/v1/items", "/items")
    guard_routers(app, summary=True, options=options, exclude=["POST /items/{id}/publish"])
    with TestClient(app) as http:
        assert declared(http, "resource", "summary") == {
            "PUT /items/{id}": ("store/prices/{id}", None),
            "PUT /v1/items/{id}": ("store/@put/v1/items/{id}", None),
        }
        assert http.post("/v1/items/1/publish", headers=store.headers()).status_code == 403


@pytest.mark.matrix
@pytest.mark.parametrize("prefixes", [["/items"], ["/items", "/drafts"]])
def test_a_router_that_is_included_twice_afterwards_has_no_direct_read(
    store, router, guard_routers, prefixes, caplog
):
    guard_routers(router, direct={"/{id}": RESOURCE})
    install(app := including(router, *prefixes))
    with TestClient(app) as store.http:
        is_once = len(prefixes) == 1
        assert declared(store.http)["PUT /items/{id}"][0] == (
            RESOURCE if is_once else "store/@put/items/{id}"
        )
        assert is_direct(store.http, f"{prefixes[-1]}/1") == is_once
        assert ("included twice" in caplog.text) != is_once
        assert store.put(store.headers()).status_code == 200


def test_a_later_route_is_closed_and_the_others_stay_guarded(store, router, guard_routers):
    guard_routers(app := including(router, "/items"))
    router.post("/later")(lambda: None)
    app.include_router(router, prefix="/drafts")
    with TestClient(app) as store.http:
        assert store.http.post("/items/later", headers=store.headers()).status_code == 403
        assert store.put(store.headers(), "/drafts/1").status_code == 403
        assert store.put(store.stale_headers()).status_code == 412


@pytest.mark.matrix
@pytest.mark.parametrize("direct", [{}, {PATH: RESOURCE}, {"/items/{id:int}": RESOURCE}])
def test_a_convertor_tells_a_key_from_a_slug(guard_routers, direct):
    app = app_with(*(f"{method} /items/{it}" for method in ("GET", "PUT") for it in ("{id:int}", "{slug}")))
    guard_routers(app, direct=direct, options={"PUT /items/{slug}": {"action": "rename"}})
    with TestClient(app) as http:
        assert declared(http) == {
            "PUT /items/{id}": (RESOURCE if direct else "store/@put/items/{id}", "edit"),
            "PUT /items/{slug}": ("store/@put/items/{slug}", "rename"),
        }
        assert (is_direct(http, "/items/1"), is_direct(http, "/items/tea")) == (bool(direct), False)


@pytest.mark.matrix
def test_a_convertor_on_only_the_read_changes_no_resource(guard_routers):
    guard_routers(app := app_with("GET /items/{id:int}", "PUT /items/{key}"), direct={PATH: RESOURCE})
    assert declared(TestClient(app)) == {"PUT /items/{key}": ("store/items/{key}", "edit")}


@pytest.mark.matrix
@pytest.mark.parametrize(("name", "warns"), [("cents", True), ("item_id", False)])
def test_another_column_in_direct_is_reported_at_startup(guard_routers, caplog, name, warns):
    guard_routers(
        app_with(f"GET /items/{{{name}}}"), direct={f"/items/{{{name}}}": f"store/items/{{{name}}}"}
    )
    assert ("is not their key" in caplog.text and "`Ringfence-Resource`" in caplog.text) == warns


@pytest.mark.matrix
def test_any_other_slug_is_reported_at_its_first_read(guard_routers, caplog):
    guard_routers(app := app_with("GET /items/{handle}"), direct={"/items/{handle}": "store/items/{handle}"})
    for key, warnings in (("1", 0), ("tea", 1), ("coffee", 1)):
        TestClient(app).get(f"/items/{key}", headers=READ)
        assert caplog.text.count("if the URL has a slug") == warnings
