"""The vectors shared with Rust and TypeScript."""

import httpx
import pytest
import requests

from ringfence._keys.route import Route, RoutingNames, parts_of
from ringfence.fingerprint import InexactNumberError, fingerprint
from ringfence.guard import Rejection, Request
from ringfence.names import resource_id, scope

from .support import vectors


def test_fingerprints():
    for case in vectors("fingerprints"):
        request = Request(
            "PUT", "/", {"Content-Type": "application/json"}, body=case["command_json"].encode()
        )
        try:
            result = fingerprint(case["tenant"], case["resource"], case["action"], request.json())
        except InexactNumberError:
            result = "inexact_number"
        except Rejection as rejection:
            result = rejection.code
        assert result == case.get("fingerprint", case.get("error")), case["name"]


def test_names():
    for case in vectors("names"):
        if case["id"] is None:
            with pytest.raises(ValueError, match="segments"):
                resource_id(case["name"])
        else:
            assert resource_id(case["name"]) == case["id"]
    assert scope("docs/a b/**") == "docs/a~20b/**"
    assert scope("src/[id].rs") == "src/~5bid~5d.rs"
    for pattern in ("src/*.rs", "./src/**/app.rs", "src/./*/**"):
        with pytest.raises(ValueError, match=r"use 'src/\*\*'"):
            scope(pattern)


def test_lookup_routes():
    for case in vectors("lookup-routes"):
        for request in (httpx.Request, lambda *args, **options: requests.Request(*args, **options).prepare()):
            names = RoutingNames(case["routing"])
            parts = parts_of(request("POST", case["url"], headers=case["headers"]), names)
            assert names.route_of(case["job"], parts) == Route.parse(case["route"])
