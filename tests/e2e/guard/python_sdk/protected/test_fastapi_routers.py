"""`guard_router` for FastAPI, and handlers that call guarded handlers."""

import uuid
from typing import Annotated

import pytest
from fastapi import APIRouter, Depends, FastAPI, Header, HTTPException, Response
from fastapi.testclient import TestClient
from ringfence import ConfigurationError
from ringfence.guard import DISCOVERY_PATH, Guard
from ringfence.guard.fastapi import guard_router, guarded, install
from ringfence.guard.sqlalchemy import protect_models
from ringfence.testing import local_grants
from sqlalchemy import Column, ForeignKey, Integer, MetaData, NullPool, Table, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from guard.sql.support import error_of

from ..library.support import url_of
from ..support import temporary_database

POSITION = "Ringfence-Read-Position"
ANN, BOT = {"Authorization": "ann"}, {"Authorization": "bot"}
DIRECT = {"/api/products/{id}": "shop/products/{id}"}

metadata = MetaData()
Table("products", metadata, Column("id", Integer, primary_key=True), Column("cents", Integer))
Table("sizes", metadata, Column("product_id", ForeignKey("products.id")), Column("size", Integer))
models = protect_models(metadata, prefix="shop", parts=["sizes.product_id"])


def current_user(authorization: Annotated[str, Header()] = ""):
    if not authorization:
        raise HTTPException(401)
    return authorization


def agent(user: Annotated[str, Depends(current_user)]):
    return user if user == "bot" else None


class Shop:
    """An application whose session is inside a service, and whose routers are nested."""

    def __init__(self, dsn):
        engine = create_engine(url_of(dsn), poolclass=NullPool)

        def open_session():
            with Session(engine) as session:
                yield session

        class Service:
            def __init__(self, db: Annotated[Session, Depends(open_session)]):
                self._db = db

            def run(self, query):
                result = self._db.execute(text(query)).scalars().all()
                self._db.commit()
                return result

        self.open_session, self.guard = open_session, Guard(dsn, agent=agent, unguarded=["POST /api/search"])
        self.products = products = APIRouter(dependencies=[Depends(current_user)])
        self.api, self._app = APIRouter(prefix="/api"), None
        Injected = Annotated[Service, Depends()]

        @products.get("/{id}")
        def read(id: int, service: Injected) -> list[int]:
            return service.run(
                f"SELECT DISTINCT cents FROM products LEFT JOIN sizes ON product_id = id WHERE id = {id}"
            )

        @products.api_route("/{key}", methods=["PUT", "DELETE"])
        def edit(key: int, cents: int, service: Injected) -> list[int]:
            return service.run(f"UPDATE products SET cents = {cents} WHERE id = {key} RETURNING cents")

        @products.post("/{id}/sizes/{size}", status_code=201)
        async def add_size(id: int, size: int, service: Injected):
            service.run(f"INSERT INTO sizes VALUES ({id}, {size}) RETURNING size")

        @products.post("/")
        def create(service: Injected) -> int:
            return service.run("INSERT INTO products (cents) VALUES (100) RETURNING id")[0]

        @products.patch("/")
        def edit_many(ids: list[int], cents: int, service: Injected) -> list[list[int]]:
            return [edit(each, cents, service) for each in ids]

        for path in ("/login", "/search", "/uploads"):
            self.api.add_api_route(path, lambda: "done", methods=["POST"])

    def app(self):
        self.api.include_router(self.products, prefix="/products")
        app = self._app = FastAPI()
        app.include_router(self.api)
        return app

    def guard_routers(self, *routers, **options):
        defaults = {"models": models, "database": self.open_session}
        if routers[0] is self._app:
            # The bulk edit commits each row.
            defaults["options"] = {"PATCH /api/products/": {"atomic": True}}
        guard_router(self.guard, *routers, **defaults | options)


class Agent:
    def __init__(self, http, grants):
        self.http, self._grants = http, grants

    def product(self):
        return self.http.post("/api/products/", headers=ANN).json()

    def read(self, id):
        return self.http.get(f"/api/products/{id}", headers=BOT | {"Ringfence-Read": "true"})

    def write(self, method, path, *reads, scope="shop/**", **options):
        headers = BOT | {"Ringfence-Grant": self._grants.issue(scope), "Idempotency-Key": str(uuid.uuid4())}
        headers |= {POSITION: ",".join(read.headers[POSITION] for read in reads)} if reads else {}
        return self.http.request(method, path, headers=headers, **options)


@pytest.fixture(scope="module")
def shop_dsn(postgres):
    with temporary_database(postgres) as dsn:
        metadata.create_all(create_engine(url_of(dsn), poolclass=NullPool))
        yield dsn


@pytest.fixture
def shop(shop_dsn):
    return Shop(shop_dsn)


@pytest.fixture(scope="module")
def bot(shop_dsn):
    app = (shop := Shop(shop_dsn)).app()
    shop.guard_routers(app, direct=DIRECT, exclude=["POST /api/uploads"])
    with local_grants(shop.guard) as grants, TestClient(app) as http:
        yield Agent(http, grants)


@pytest.mark.matrix
def test_each_route_has_its_rows_resource_or_one_of_its_own(bot):
    routes = bot.http.get(DISCOVERY_PATH).json()["routes"]
    assert {(it["method"], it["path"]): (it["resource"], it["action"]) for it in routes} == {
        ("PUT", "/api/products/{key}"): ("shop/products/{key}", "edit"),
        ("DELETE", "/api/products/{key}"): ("shop/products/{key}", "delete"),
        ("POST", "/api/products/{id}/sizes/{size}"): ("shop/products/{id}", "sizes._.post"),
        ("POST", "/api/products/"): ("shop/@post/api/products", "post"),
        ("PATCH", "/api/products/"): ("shop/@patch/api/products", "edit"),
        ("POST", "/api/login"): ("shop/@post/api/login", "post"),
    }


def test_a_bulk_edit_loses_no_edit_of_a_person_and_finishes_after_a_read(bot):
    ids = [bot.product(), bot.product()]
    first = bot.read(ids[0])
    assert bot.http.post(f"/api/products/{ids[1]}/sizes/40", headers=ANN).status_code == 201

    stale = bot.write("PATCH", "/api/products/?cents=90", first, json=ids)
    assert (stale.status_code, stale.json()["resources"]) == (412, [f"shop/products/{ids[1]}"])
    assert bot.read(ids[0]).json() == [100]

    assert bot.write("PATCH", "/api/products/?cents=90", first, bot.read(ids[1]), json=ids).json() == [
        [90],
        [90],
    ]


def test_the_etag_of_a_direct_read_is_a_precondition_of_its_writes(bot):
    def put(read):
        headers = BOT | {"Ringfence-Grant": bot._grants.issue("shop/**"), "If-Match": read.headers["ETag"]}
        headers["Idempotency-Key"] = str(uuid.uuid4())
        return bot.http.put(f"/api/products/{id}?cents=90", headers=headers).status_code

    id = bot.product()
    old = bot.read(id)
    assert "ETag" not in bot.http.put(f"/api/products/{id}?cents=200", headers=ANN).headers
    assert [put(old), put(bot.read(id))] == [412, 200]
    assert "ETag" not in bot.http.get(f"/api/products/{id}", headers=ANN).headers


def test_an_agent_creates_a_row_and_its_part_within_its_scope(bot):
    created = bot.write("POST", "/api/products/")
    path = f"/api/products/{created.json()}/sizes/40"
    assert error_of(bot.write("POST", path, created, scope="shop/products/0")) == (403, "out_of_scope")
    assert bot.write("POST", path, bot.read(created.json())).status_code == 201


def test_only_agents_are_kept_from_excluded_routes_and_need_a_grant(bot):
    def statuses(headers):
        return [
            bot.http.post(f"/api/{it}", headers=headers).status_code for it in ("login", "search", "uploads")
        ]

    # `agent` raises for an anonymous caller, who must still reach the login.
    assert statuses({}) == statuses(ANN) == [200, 200, 200]
    assert statuses(BOT) == [428, 200, 403]
    assert bot.http.post("/api/products/").status_code == 401


def test_people_get_the_same_responses_and_schema_as_without_the_guard(bot, shop):
    def session(http):
        responses = [
            http.put(f"/api/products/{id}?cents=5", headers=ANN),
            http.put(f"/api/products/{id}?cents=five", headers=ANN),
            http.get(f"/api/products/{id}", headers=ANN),
            http.post(f"/api/products/{id}/sizes/1", headers=ANN),
        ]
        responses[2].headers.pop("vary", None)  # The guard adds only this header, and only to reads.
        return [(each.status_code, each.headers.items(), each.text) for each in responses]

    def schema(http):
        paths = http.get("/openapi.json").json()["paths"]
        return {
            (path, name): it | {"x-ringfence": None} for path in paths for name, it in paths[path].items()
        }

    id, plain = bot.product(), TestClient(shop.app())
    assert session(bot.http) == session(plain)
    with pytest.warns(UserWarning, match="Duplicate Operation ID"):
        assert schema(bot.http) == schema(plain)


def test_dependency_overrides_still_reach_included_routes(shop):
    shop.guard_routers(app := shop.app())
    app.dependency_overrides[current_user] = lambda: "ann"
    assert TestClient(app).post("/api/products/").status_code == 200


@pytest.mark.matrix
def test_a_router_needs_install_and_closes_the_applications_other_routes(shop, shop_dsn):
    shop.guard = Guard(shop_dsn, agent=agent)
    shop.guard_routers(shop.products, options={"POST /": {"action": "create", "creates": True}})
    with pytest.raises(ConfigurationError, match=r"call `install\(app\)`"):
        TestClient(shop.app()).post("/api/products/", headers=BOT)

    (app := FastAPI()).include_router(shop.api)
    install(app)
    with local_grants(shop.guard) as grants, TestClient(app) as http:
        created = Agent(http, grants).write("POST", "/api/products/")
        assert created.headers["Ringfence-Resource"] == f"shop/products/{created.json()}"
        assert http.post("/api/login", headers=BOT).status_code == 403


@pytest.mark.matrix
def test_a_slug_a_stream_and_a_dependency_with_options(shop, bot):
    app, session, id = FastAPI(), Depends(shop.open_session, scope="function"), bot.product()

    @app.get("/slugs/{slug}")
    def read_by_slug(slug: str, response: Response):
        response.headers["Ringfence-Resource"] = f"shop/products/{id}"

    @app.put("/slugs/{slug}")
    def edit(slug: str, db: Annotated[Session, session]):
        db.execute(text(f"UPDATE products SET cents = 1 WHERE id = {id}"))

    @app.post("/export")
    def export():
        yield "line"

    shop.guard_routers(app, database=session, direct={"/slugs/{slug}": None})
    with local_grants(shop.guard) as grants, TestClient(app) as http:
        own, read = Agent(http, grants), http.get("/slugs/tea", headers=BOT | {"Ringfence-Read": "true"})
        assert read.headers[POSITION].startswith(f"shop/products/{id}=")
        assert read.headers["ETag"] == bot.read(id).headers["ETag"]
        assert own.write("PUT", "/slugs/tea", read).status_code == 200
        assert error_of(own.write("POST", "/export")) == (403, "forbidden")
    assert bot.read(id).json() == [1]


def test_a_router_stores_responses_despite_no_store_but_no_credential(shop):
    app = FastAPI()

    @app.post("/{member}")
    def echo(member: str, response: Response):
        response.headers["Cache-Control"] = "no-store"
        return {member: "a"}

    shop.guard_routers(app, store_response=True)
    with local_grants(shop.guard) as grants, TestClient(app) as http:
        for path, retried in (("/name", 200), ("/token", 422)):
            headers = BOT | {"Ringfence-Grant": grants.issue("shop/**"), "Idempotency-Key": str(uuid.uuid4())}
            assert [http.post(path, headers=headers).status_code for _ in range(2)] == [200, retried]


def start(app):
    with TestClient(app):
        pass


def test_routers_whose_routes_would_share_a_resource_do_not_start(shop):
    (other := APIRouter()).add_api_route("/", lambda: None, methods=["POST"])
    shop.guard_routers(shop.products, other)
    (app := shop.app()).include_router(other, prefix="/orders")
    install(app)
    with pytest.raises(ConfigurationError, match=r"would share the resource shop/@post; pass"):
        start(app)


def test_a_router_that_was_guarded_too_late_does_not_start(shop):
    install(app := shop.app())
    TestClient(app).post("/api/login")
    shop.guard_routers(shop.products)
    with pytest.raises(ConfigurationError, match="call it before `include_router`"):
        start(app)


def test_unprotected_tables_do_not_start(dsn, postgres):
    postgres.sql(dsn, "CREATE TABLE products (id int PRIMARY KEY)")
    shop = Shop(dsn)
    shop.guard_routers(app := shop.app())
    advice = r"products is not protected as shop/products/\{id\}; call `migrate"
    with local_grants(shop.guard), pytest.raises(ConfigurationError, match=advice):
        start(app)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"exclude": ["POST /uploads"]}, "use one of .*'POST /api/uploads'"),
        ({"options": {"POST /api/login": {"comits": True}}}, "unknown options"),
        ({"options": {"POST /api/login": {"resource": "shop/{id}"}}}, 'cannot guard "POST /api/login"'),
        ({"direct": True}, "map each to its resource"),
        ({"direct": {"/api/login": "shop/products/{id}"}}, "does not apply to '/api/login'"),
        ({"direct": {"/api/products/{id}": "product/{id}"}}, r"use one of \['shop/products/\{id\}'\]"),
        ({"direct": {"/api/products/{id}": "shop/products/{key}"}}, r"parameters \['id'\]"),
        ({"database": "postgresql:///shop"}, "the dependency that opens"),
    ],
)
def test_a_wrong_argument_names_its_remedy(shop, options, advice):
    with pytest.raises(ConfigurationError, match=advice):
        shop.guard_routers(shop.app(), **options)


@pytest.mark.matrix
def test_an_async_handler_that_calls_another_meets_its_rules(shop, shop_dsn, bot):
    engine, app = create_async_engine(url_of(shop_dsn, "asyncpg"), poolclass=NullPool), FastAPI()
    checked = {"protected": True, "positions": True}

    async def open_session():
        async with AsyncSession(engine) as session:
            yield session

    Db = Annotated[AsyncSession, Depends(open_session)]

    @guarded(shop.guard, "shop/products/{id}", "edit", **checked)
    async def double(id: int, db: Db) -> int:
        cents = await db.scalar(
            text(f"UPDATE products SET cents = cents * 2 WHERE id = {id} RETURNING cents")
        )
        await db.commit()
        return cents

    @guarded(shop.guard, "shop/products/{id}", "edit", alone=True, **checked)
    async def double_alone(id: int, db: Db) -> int:
        return await double(id, db)

    @app.put("/{id}")
    @guarded(shop.guard, "shop/products/{id}", "edit", **checked)
    async def outer(id: int, db: Db, alone: bool = False) -> int:
        return await (double_alone if alone else double)(id, db)

    install(app)
    with local_grants(shop.guard) as grants, TestClient(app) as http:
        own, id = Agent(http, grants), bot.product()
        assert http.put(f"/{id}?alone=true", headers=ANN).json() == 200
        assert error_of(own.write("PUT", f"/{id}?alone=true", bot.read(id))) == (403, "forbidden")
        assert own.write("PUT", f"/{id}", bot.read(id)).json() == 400
