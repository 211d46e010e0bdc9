"""People send the same requests to an application with and without the guard, and must notice nothing."""

import asyncio
import functools
import inspect
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any

import pytest
from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, Header, HTTPException, Response
from fastapi.routing import APIRoute
from fastapi.testclient import TestClient
from ringfence.guard.fastapi import etag, guard_router, guarded, install
from sqlalchemy import NullPool, event
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import scoped_session
from starlette.middleware.errors import ServerErrorMiddleware

from ..library.support import url_of
from .store import ANN, PATH, RESOURCE, Entry, Item, models, set_price

REQUESTS = [
    ("PUT", "/items/1", ANN),
    ("PUT", "/items/9", ANN),
    ("PUT", "/items/one", ANN),
    ("PUT", "/items/1", {}),
    ("GET", "/items/1", ANN),
    ("POST", "/login", {}),
    ("POST", "/logout", ANN),
]


def user(authorization: Annotated[str, Header()] = ""):
    if not authorization:
        raise HTTPException(401)
    return authorization


def plain_decorator(function, trace):
    @functools.wraps(function)
    def wrapper(*args, **arguments):
        trace.append("enter")
        try:
            return function(*args, **arguments)
        finally:
            trace.append("exit")

    return wrapper


def async_decorator(function, trace):
    @functools.wraps(function)
    async def wrapper(*args, **arguments):
        trace.append("enter")
        try:
            is_async = inspect.iscoroutinefunction(function)
            return await function(*args, **arguments) if is_async else function(*args, **arguments)
        finally:
            trace.append("exit")

    return wrapper


def adaptive_decorator(function, trace):
    return (async_decorator if inspect.iscoroutinefunction(function) else plain_decorator)(function, trace)


def instrument(app, trace):
    """Do what OpenTelemetry's `instrument_app` does, which gives up on any other kind of stack."""
    plain_build = app.build_middleware_stack

    def build():
        if not isinstance(stack := plain_build(), ServerErrorMiddleware):
            return stack

        async def record(scope, receive, send):
            trace.append(f"span {scope['type']}")
            await stack(scope, receive, send)

        return ServerErrorMiddleware(record)

    app.build_middleware_stack = build


class Application:
    """`guard` is `None`, `"router"` or `"decorator"`. `trace` has each hook that has run."""

    def __init__(self, store, guard, session="sync", handler="sync", above=None, below=None, extra=None):
        self.trace = trace = []
        open_session = self._dependency(store, session)
        Db = Annotated[Any, Depends(open_session)]

        def work(db, id, response, tasks):
            trace.append("work")
            if not (item := db.get(Item, id)):
                raise HTTPException(404, headers={"X-Missing": "item"})
            item.cents -= 1
            db.commit()
            response.set_cookie("seen", str(id))
            tasks.add_task(trace.append, "task")
            return {"cents": item.cents}

        def edit(id: int, db: Db, response: Response, tasks: BackgroundTasks) -> dict[str, int]:
            return work(db, id, response, tasks)

        async def async_edit(id: int, db: Db, response: Response, tasks: BackgroundTasks) -> dict[str, int]:
            if session == "async":
                return await db.run_sync(work, id, response, tasks)
            return work(db, id, response, tasks)

        class WrappingRoute(APIRoute):
            def __init__(self, path, endpoint, **options):
                super().__init__(path, adaptive_decorator(endpoint, trace), **options)

        function = async_edit if handler == "async" else edit
        function = below(function, trace) if below else function
        if guard == "decorator":
            checks = {"protected": True, "positions": True}
            function = guarded(store.guard, RESOURCE, "edit", database=open_session, **checks)(function)

        router = APIRouter(route_class=WrappingRoute if extra == "route class" else APIRoute)
        router.put(PATH)(above(function, trace) if above else function)
        router.get(PATH)(lambda id: id)
        router.post("/login")(lambda: "token")
        router.post("/logout", status_code=204)(lambda: None)
        (app := FastAPI()).include_router(router)

        if guard == "router":
            guard_router(store.guard, app, models=models, database=open_session, direct={PATH: RESOURCE})
        elif guard:
            install(app)
        if extra == "telemetry":
            instrument(app, trace)
        self.app = app

    def _dependency(self, store, kind):
        def listen(db):
            if not db.info.get("listens"):
                db.info["listens"] = True
                event.listen(db, "before_commit", lambda _: db.add(Entry(text="outbox")))
                event.listen(db, "after_commit", lambda _: self.trace.append("mail"))

        def open_session(_: Annotated[str, Depends(user)]):
            self.trace.append("session")
            with store.sessions() as db:
                listen(db)
                yield db
                db.commit()

        async def open_async_session():
            engine = create_async_engine(url_of(store.dsn, "asyncpg"), poolclass=NullPool)
            async with AsyncSession(engine, expire_on_commit=False) as db:
                listen(db.sync_session)
                yield db

        scoped = scoped_session(store.sessions, asyncio.current_task if kind == "task" else None)

        async def open_scoped_session():
            yield scoped
            scoped.remove()

        return {"sync": open_session, "async": open_async_session}.get(kind, open_scoped_session)


CASES = {
    "session needs a user": {},
    "async session": {"session": "async", "handler": "async"},
    "session of the thread": {"session": "thread", "handler": "async"},
    "session of the task": {"session": "task", "handler": "async"},
    "plain decorator": {"above": plain_decorator},
    "adaptive decorator": {"above": adaptive_decorator},
    "async decorator": {"above": async_decorator},
    "plain decorator on async": {"session": "async", "handler": "async", "below": plain_decorator},
    "route class": {"extra": "route class"},
    "telemetry": {"extra": "telemetry"},
}


def without_vary(response):
    """The guard adds only this header, and only to reads."""
    is_read = response.request.method == "GET"
    return [pair for pair in response.headers.multi_items() if not (is_read and pair[0] == "vary")]


def observe(store, application):
    store.person.execute("DELETE FROM entries; UPDATE items SET cents = 100")
    with TestClient(application.app) as http:
        application.trace.clear()
        responses = [http.request(method, path, headers=headers) for method, path, headers in REQUESTS]
        seen = [(each.status_code, without_vary(each), each.text) for each in responses]
        return seen, store.rows(), list(application.trace)


@pytest.mark.matrix_except("session needs a user-decorator")
@pytest.mark.parametrize("guard", ["router", "decorator"])
@pytest.mark.parametrize("case", CASES)
def test_people_get_the_same_responses_rows_and_hooks_and_agents_can_write(store, case, guard):
    expected = observe(store, Application(store, None, **CASES[case]))
    assert expected[0][0][0] == 200 and expected[1][0][0] < 100
    application = Application(store, guard, **CASES[case])
    assert observe(store, application) == expected

    with TestClient(application.app) as store.http:
        assert store.put(store.stale_headers()).status_code == 412
        application.trace.clear()
        response = store.put(store.headers())
        assert (response.json(), response.cookies["seen"], store.rows()[0][0]) == ({"cents": 199}, "1", 199)

    trace = application.trace
    assert (trace.count("work"), trace.count("task")) == (1, 1)
    if "above" in CASES[case]:
        assert trace.index("enter") < trace.index("work") < trace.index("exit")


@pytest.mark.matrix
def test_an_agent_can_call_a_plain_handler_of_an_async_application(store):
    with TestClient(Application(store, "router", **CASES["async session"]).app) as http:
        assert http.post("/logout", headers=store.headers()).status_code == 204


def test_a_guarded_function_stays_callable_under_etag_and_as_a_method(store):
    class Prices:
        @etag(store.guard, RESOURCE)
        @guarded(store.guard, RESOURCE, "edit", database=store.sessions, protected=True)
        def double(self, id: int):
            return id * 2

    assert Prices().double(4) == 8
    assert [name for name, _ in inspect.getmembers(Prices, inspect.isfunction)] == ["double"]


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("is_known_at_startup", [True, False])
def test_a_person_does_not_commit_in_an_agents_scoped_session(store, is_known_at_startup):
    scoped, app = scoped_session(store.sessions), FastAPI()
    has_written, may_end = threading.Event(), threading.Event()

    async def with_input(authorization: Annotated[str, Header()]):
        return scoped

    async def without_input():
        return scoped

    @app.put(PATH)
    async def edit(id: int):
        set_price(scoped, id=id)
        scoped.commit()
        if id == 1:
            has_written.set()
            await asyncio.to_thread(may_end.wait, 30)
            raise HTTPException(400)

    database = without_input if is_known_at_startup else with_input
    options = {f"PUT {PATH}": {"atomic": True}}
    guard_router(store.guard, app, models=models, database=database, options=options)
    with TestClient(app) as store.http, ThreadPoolExecutor() as pool:
        agents = pool.submit(store.put, store.headers())
        assert has_written.wait(30)
        persons = store.put(ANN, "/items/2")
        may_end.set()
        assert (persons.status_code, agents.result().status_code) == (200, 400)
    assert store.rows()[0] == [100, 90]
