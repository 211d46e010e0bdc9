"""Lookups by the accounts of one principal."""

import json
from typing import Annotated

import fastapi
import pytest
from ringfence.guard import Guard
from ringfence.testing import local_grants

from .test_adapters import ADAPTERS, fastapi_client


def readers(client, note, headers):
    """Return the accounts that get the response. A job needs the outcome even without credentials."""
    key, shown = headers["Idempotency-Key"], []
    lookup = {
        "Ringfence-Grant": headers["Ringfence-Grant"],
        "Ringfence-Lookup": json.dumps({"method": "PUT", "keys": [key], "responses": True}),
    }
    for user in ("bot", "bot2", "ann", None):
        response = client.get(note.path, headers=lookup | ({"Authorization": user} if user else {}))
        record = response.json()["records"][key]
        assert (record["state"], record["status"]) == ("succeeded", 200)
        if record["body"] or dict(record["headers"]).keys() != {"ringfence-read-position"}:
            shown.append(user)
    return shown


@pytest.mark.matrix_except("flask_client")
@ADAPTERS
def test_only_the_writers_account_gets_the_response(serve, guard, engine, note):
    client, headers = serve(guard, engine), note.headers()
    client.put(f"{note.path}?text=a", headers=headers)
    assert readers(client, note, headers) == ["bot"]

    note.sql("UPDATE ringfence.operations SET account = NULL WHERE resource = 'note/{id}'")
    assert readers(client, note, headers) == ["bot", "bot2", "ann", None]


def test_a_dependency_names_the_account(shared_dsn, engine, note):
    def authenticate(authorization: Annotated[str, fastapi.Header()]):
        if authorization == "ann":
            raise fastapi.HTTPException(401)
        yield authorization

    def agent(user: Annotated[str, fastapi.Depends(authenticate)]):
        return user

    with local_grants(guard := Guard(shared_dsn, agent=agent)) as grants:
        client = fastapi_client(guard, engine)
        headers = note.headers() | {"Ringfence-Grant": grants.issue(note.resource)}
        client.put(f"{note.path}?text=a", headers=headers)
        assert readers(client, note, headers) == ["bot"]
