"""Agents learn of a person's external effect, and one with a key runs once."""

import uuid

import fastapi
import pytest
from fastapi.testclient import TestClient
from pydantic import BaseModel
from ringfence import ConfigurationError
from ringfence.guard import ExternalEffect, Response
from ringfence.guard.fastapi import guarded, install
from sqlalchemy.orm import Session
from werkzeug.exceptions import Gone

from .store import ANN, PATH, RESOURCE, STACKS

EFFECT = ExternalEffect(600)


def outcome(response):
    return response.status_code, response.headers.get("ringfence-outcome") or response.json().get("error")


def new_key():
    return {"Idempotency-Key": str(uuid.uuid4())}


@pytest.mark.matrix_except("flask")
@pytest.mark.parametrize("stack", STACKS)
def test_a_refund_that_changes_no_row_is_paid_once(store, stack):
    def refund(*_):
        if declines and declines.pop():
            raise Gone if stack == "flask" else fastapi.HTTPException(410)
        payments.append(True)

    payments, declines, store.handler = [], [], refund
    resource = {"resource": RESOURCE} if stack in ("fastapi", "async") else {}
    with store.serving(stack, effect=EFFECT, **resource):
        has_read = store.headers()
        assert outcome(store.put(ANN)) == (200, None)
        assert (outcome(store.put(has_read)), len(payments)) == ((412, "stale_version"), 1)

        declines.append(True)
        keyed = ANN | new_key()
        assert store.put(keyed).status_code == 410
        assert [outcome(store.put(keyed)) for _ in "12"] == [(200, None), (200, "replayed")]
        assert outcome(store.put(keyed | {"Authorization": "bob"})) == (422, "fingerprint_conflict")
        assert (outcome(store.put(store.headers())), len(payments)) == ((200, "created"), 3)


def test_guard_router_needs_the_row_of_an_effect(store):
    with (
        pytest.raises(ConfigurationError, match="as its `resource`"),
        store.serving("fastapi", effect=EFFECT),
    ):
        pass


class Refund(BaseModel):
    ticket: str


def test_a_business_key_holds_for_people_and_agents(store):
    def open_session():
        with store.sessions() as db:
            yield db

    install(app := fastapi.FastAPI())
    options = {"protected": True, "effect": EFFECT, "business_key": lambda refund: refund["ticket"]}

    @app.put(PATH)
    @guarded(store.guard, RESOURCE, "refund", **options)
    def refund(id: int, refund: Refund, db: Session = fastapi.Depends(open_session)):  # noqa: B008
        payments.append(refund.ticket)
        if refund.ticket == "lost":
            raise TimeoutError
        return {"paid": len(payments)}

    def put(headers, ticket):
        return http.put("/items/1", headers=headers, json={"ticket": ticket})

    payments = []
    with TestClient(app, raise_server_exceptions=False) as http:
        first, again = put(ANN, "ann"), put(ANN, "ann")
        assert (outcome(again), again.json()) == ((200, "reused"), first.json())
        assert outcome(put(store.headers(), "bot")) == (200, "created")
        for headers, ticket in (({"Authorization": "bob"}, "ann"), (store.headers(), "ann"), (ANN, "bot")):
            assert outcome(put(headers, ticket)) == (422, "fingerprint_conflict")

        # An unknown outcome holds back its key and all agents, but no other effect of a person.
        assert put(ANN, "lost").status_code == 500
        for headers, ticket in ((ANN, "lost"), (store.headers(), "other")):
            assert outcome(put(headers, ticket)) == (409, "outcome_unknown")
        assert outcome(put(ANN, "next")) == (200, None)

        [unknown] = store.guard.unknown()
        store.guard.resolve(unknown, Response.json({}), evidence="the provider has the payment")
        assert outcome(put(store.headers(), "other")) == (200, "created")
    assert payments == ["ann", "bot", "lost", "next", "other"]
