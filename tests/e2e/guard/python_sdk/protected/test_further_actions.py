"""A route's `further_actions`, `add_actions` and `covers`. `protected_tables` tests their SQL."""

import json
from dataclasses import replace

import flask
import jwt
import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import ExternalEffect, Rejection, Route
from ringfence.guard import flask as on_flask
from ringfence.guard._route.further import further_of

from .support import result

CREATED = (200, "created")
LARGE = {"further_actions": ["large"], "add_actions": lambda command: ["large"] * (command["cents"] > 100)}


def fail(command):
    raise KeyError("cents")


def reject(command):
    raise Rejection("invariant_violated", "too large")


@pytest.fixture
def under(grants):
    """Return a function that adds approval rules to the grant in some headers."""

    def under(headers, *rules):
        token = headers["Ringfence-Grant"]
        claims = jwt.decode(token, options={"verify_signature": False})
        claims["scopes"] = [entry | {"apr": ["*"]} for entry in claims["scopes"]]
        claims |= {"rules": [{"s": s, "a": [action], "apr": True} for s, action in rules], "denials": True}
        grant = jwt.encode(claims, grants._key, "EdDSA", jwt.get_unverified_header(token))
        return headers | {"Ringfence-Grant": grant}

    return under


@pytest.fixture
def send(guard, note):
    def send(headers, command, **options):
        headers = headers | {"Content-Type": "application/json"}
        request = replace(note.request(headers), body=json.dumps(command).encode())
        route = Route("note/{id}", "edit", protected=True, previews=True, **options)
        update = f"UPDATE notes SET text = text || '!' WHERE id = {note.id}"
        return guard.execute(note._db, route, request, lambda write: write.db.execute(update).rowcount)

    return send


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (LARGE | {"further_actions": ["large", "Create"]}, "'Create' cannot be a further action"),
        (LARGE | {"further_actions": ["*"]}, "invalid further action"),
        (LARGE | {"further_actions": ["edit"]}, "own action"),
        (LARGE | {"further_actions": "large"}, "pass a list"),
        (LARGE | {"further_actions": [f"a{n}" for n in range(17)]}, "at most 16"),
        (LARGE | {"add_actions": ["large"]}, "not a plain function"),
        ({"further_actions": ["large"]}, "need each other"),
        ({"add_actions": fail}, "need each other"),
        ({"covers": "port/**"}, "pass a list"),
        ({"covers": ["**"]}, "invalid scope"),
        ({"covers": ["port/*"], "escape": True}, "invalid scope"),
        ({"covers": ["account/{to.id}"]}, "invalid scope"),
    ],
)
def test_invalid_declaration(options, message):
    with pytest.raises(ConfigurationError, match=message):
        Route("note/{id}", "edit", **options)


def test_templates_are_filled_in_and_never_widened():
    def scopes(template, command, escape=True, **params):
        try:
            return further_of(Route("a", "b", covers=[template], escape=escape), params, command).covers
        except Rejection as rejection:
            return rejection.code

    assert scopes("port/**", None) == ["port/**"]
    assert scopes("account/{to}/**", {"to": 7}) == ["account/7/**"]
    assert scopes("account/{to}", {"to": 7}, to="a") == ["account/a"]
    assert scopes("account/{command[to]}", {"to": 7}, to="a") == ["account/7"]
    assert scopes("file/{path}", None, path="a b/c") == ["file/a~20b/c"]
    assert scopes("account/{to}", {"to": "**"}) == ["account/~2a~2a"]
    assert scopes("account/{to}", {"to": "**"}, escape=False) == "invalid_resource"
    assert scopes("file/{path}/**", None, path="/") == "invalid_field"
    for value in ("", ".", "/", "a/**", None, True, 1.5, ["a"], {}):
        assert scopes("account/{to}/**", {"to": value}) == "invalid_field"
    for command in ({}, None, ["to"]):
        assert scopes("account/{to}", command) == "invalid_field"


def test_rejection_and_preview_describe_the_claim(send, note, under):
    def headers():
        return under(note.headers("note/**"), ("note/**", "large"), ("note/0", "edit"))

    options = LARGE | {"covers": ["note/{to}"]}
    large = {"cents": 101, "to": "a"}
    for extra in ({}, {"Ringfence-Preview": "true"}):
        body = json.loads(send(headers() | extra, large, **options).body)
        assert (body.get("refused") or body)["error"] == "approval_required"
        assert (body["action"], body["further_actions"], body["covers"]) == ("edit", ["large"], ["note/a"])

    body = json.loads(send(headers(), {"cents": 100, "to": 0}, **options).body)
    assert (body["error"], body["covers"]) == ("approval_required", ["note/0"])
    assert "further_actions" not in body and note.text == "old"
    assert result(send(headers(), {"cents": 100, "to": "a"}, **options)) == CREATED


@pytest.mark.parametrize("effect", [{}, {"effect": ExternalEffect(60)}], ids=["write", "effect"])
def test_failure_rejects_a_new_write_and_replays_a_finished_one(send, note, under, effect):
    failures = [
        (LARGE | {"add_actions": fail}, (400, "invalid_field")),
        (LARGE | {"add_actions": reject}, (422, "invariant_violated")),
        ({"covers": ["note/{to}"]}, (400, "invalid_field")),
    ]
    for returned in (["other"], "large", None, [1], {"large": False}):
        failures.append((LARGE | {"add_actions": lambda _, it=returned: it}, (403, "forbidden")))

    headers, command = note.headers(), {"cents": 1}
    for options, expected in failures:
        assert result(send(headers, command, **options, **effect)) == expected
    failing = failures[0][0] | effect
    assert result(send(under(headers, ("note/**", "edit")), command, **failing)) == (400, "invalid_field")
    assert note.text == "old"

    assert result(send(headers, command, **LARGE, **effect)) == CREATED
    assert result(send(headers, command, **failing)) == (200, "replayed")
    assert result(send(headers, {"cents": 2}, **failing)) == (422, "fingerprint_conflict")
    assert note.text == "old!"


@pytest.fixture
def nested(guard, shared_dsn, note):
    """Return a function that sends a write to a Flask view, which calls one with the options `inner`."""

    def nested(headers, command, inner, outer=None):
        app = flask.Flask(__name__)
        common = {"resource": "note/{id}", "action": "edit", "protected": True, "database": lambda: db}

        @on_flask.guarded(guard, **common, **inner)
        def save(id):
            return {"rows": db.execute("UPDATE notes SET text = text || '!' WHERE id = %s", [id]).rowcount}

        @app.put("/notes/<int:id>")
        @on_flask.guarded(guard, **common, **outer or {})
        def edit(id):
            return save(id=id)

        on_flask.install(app)
        response = app.test_client().put(note.path, headers=headers, json=command)
        return response.json.get("error") or response.headers.get("Ringfence-Outcome")

    with psycopg.connect(shared_dsn, autocommit=True) as db:
        yield nested


def test_inner_route_keeps_its_further_actions(nested, note, grants, under):
    small, large = {"cents": 1}, {"cents": 101}
    limited = note.headers() | {"Ringfence-Grant": grants.issue(note.resource, actions=["edit"])}
    assert nested(limited, large, LARGE) == "action_not_permitted"
    assert nested(under(note.headers(), ("note/**", "large")), large, LARGE) == "approval_required"
    assert nested(note.headers(), {}, LARGE) == "invalid_field"
    assert note.text == "old"

    assert nested(under(note.headers(), ("note/**", "large")), small, LARGE) == "created"
    assert nested(note.headers(), large, LARGE) == "created"
    assert nested(note.headers(), large, LARGE, LARGE) == "created"


def test_outer_route_must_cover_what_the_inner_one_does(nested, note):
    inner, command = {"covers": ["note/{to}"]}, {"to": 7}
    assert nested(note.headers(), command, inner) == "forbidden"
    assert nested(note.headers(), command, inner, {"covers": ["note/70/**"]}) == "forbidden"
    assert nested(note.headers(), command, inner, {"covers": ["note/**"]}) == "created"
    assert nested(note.headers(), command, inner, inner) == "created"


def test_write_of_a_person_does_not_call_the_function(nested, note):
    failing = LARGE | {"add_actions": fail, "covers": ["note/{to}"]}
    assert nested({}, {}, failing, failing) is None and note.text == "old!"
