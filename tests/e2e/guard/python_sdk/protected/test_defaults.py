"""Each option of the Python guard is off until it is set, and setting one turns on no other."""

import dataclasses

import fastapi
import pytest
from fastapi.testclient import TestClient
from ringfence.guard import ExternalEffect, Guard, Route, Write
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard import starlette as on_starlette
from ringfence.guard._asgi.app import endpoints
from ringfence.guard._fastapi.routing import flatten
from ringfence.guard._protection.etags import read_of
from ringfence.guard._route.route import RouteOptions
from ringfence.guard._web.startup import endpoint_of
from ringfence.guard.sqlalchemy import protect_models
from sqlalchemy import Column, ForeignKey, Integer, MetaData, Table

from .signing import holding
from .store import PATH, RESOURCE, models

DEFAULTS = {
    "conflicts": "human",
    "versioned": True,
    **dict.fromkeys(("creates", "previews", "escape", "alone", "form", "protected"), False),
    "atomic": None,
    **dict.fromkeys(("positions", "disregards_independent", "summary", "text_keys", "store_response"), False),
    **dict.fromkeys(("validate", "command", "business_key", "effect", "idle_timeout", "add_actions")),
    **dict.fromkeys(("command_headers", "ignore", "further_actions", "covers"), ()),
}
PROTECTED = {"protected": True}
POSITIONS = PROTECTED | {"positions": True, "versioned": False}
# Each option, with those that it needs or implies.
SETTINGS = [
    {},
    *(
        {name: True}
        for name in ("previews", "escape", "alone", "form", "atomic", "text_keys", "store_response")
    ),
    *({name: str} for name in ("validate", "command", "business_key")),
    *({name: ("other",)} for name in ("command_headers", "ignore", "covers")),
    {"conflicts": "reread"},
    {"creates": True, "versioned": False},
    {"effect": ExternalEffect(60), "positions": None},
    POSITIONS | {"effect": ExternalEffect(60)},
    {"idle_timeout": 60},
    {"further_actions": ("large",), "add_actions": list},
    POSITIONS,
    POSITIONS | {"disregards_independent": True},
    POSITIONS | {"summary": True},
    PROTECTED | {"positions": False},
]


def options_of(route):
    return {each.name: getattr(route, each.name) for each in dataclasses.fields(Route) if each.kw_only}


@pytest.fixture
def guard():
    return Guard("postgresql:///unused")


def test_every_option_of_a_route_has_a_case():
    assert (
        {name for each in SETTINGS for name in each} == DEFAULTS.keys() == RouteOptions.__annotations__.keys()
    )


@pytest.mark.parametrize("adapter", [on_fastapi, on_flask, on_starlette])
def test_a_decorator_sets_only_the_options_that_it_gets(guard, adapter):
    def with_write(write: Write):
        pass

    for options in SETTINGS:
        handler = (lambda: None) if "protected" in options else with_write
        view = adapter.guarded(guard, "a", "edit", database=dict, **options)(handler)
        assert options_of(endpoint_of(view).route) == DEFAULTS | options


@pytest.mark.parametrize("options", [{}, {"summary": True}])
def test_guard_router_sets_only_the_options_that_it_gets(guard, options):
    (app := fastapi.FastAPI()).api_route(PATH, methods=["GET", "PUT"])(lambda: None)
    on_fastapi.guard_router(guard, app, models=models, database=lambda: None, **options)

    [(_, _, endpoint, route)] = endpoints(app.routes, flatten)
    assert options_of(endpoint.route) == DEFAULTS | POSITIONS | {"escape": True} | options
    assert not read_of(route.endpoint) and guard._unguarded.entries == []


def test_a_handler_that_commits_does_not_run_before_its_approval(store):
    def open_session():
        with store.sessions() as db:
            yield db

    calls, app = [], fastapi.FastAPI()
    app.put(PATH)(lambda: calls.append(1))
    on_fastapi.guard_router(store.guard, app, models=models, database=open_session)
    with TestClient(app) as store.http:
        problem = store.put(holding(store.grants, store.headers(), "store/@put/items/1")).json()
    assert (problem["error"], "summary" in problem, calls) == ("approval_required", False, [])


def test_a_read_is_not_direct_and_a_guard_shares_and_opens_nothing(guard):
    assert not read_of(on_fastapi.etag(guard, RESOURCE)(lambda: None)).is_direct
    assert (guard._agent, guard._unguarded.entries, guard._services.on_rollback) == (None, [], None)
    assert not guard._services.uses_positions


def test_protect_models_has_no_exclusions_parts_or_special_columns():
    Table("a", metadata := MetaData(), Column("id", Integer, primary_key=True), Column("name", Integer))
    Table(
        "b",
        metadata,
        Column("id", Integer, primary_key=True),
        Column("a_id", ForeignKey("a.id"), nullable=False),
    )
    declarations = protect_models(metadata, prefix="x")._declarations
    assert [(it.naming.template, it.ignore, it.independent, it.show) for it in declarations] == [
        ("x/a/{id}", set(), set(), []),
        ("x/b/{id}", set(), set(), []),
    ]
