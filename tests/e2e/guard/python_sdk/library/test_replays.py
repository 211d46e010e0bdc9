"""The headers of a replay, and the route that it is limited to."""

import uuid
from dataclasses import replace

import pytest
from ringfence.guard import ExternalEffect, Response, Route, version_headers
from ringfence.guard._common.credentials import ENDINGS, PUBLIC_ENDINGS

from .support import outcome, request_for, vectors

ROUTE = Route("item/{id}", "put", versioned=False)


def post(guard, db, request, path, route=ROUTE, **changes):
    def handler(write):
        return bool(route.effect and write.claim())

    return outcome(guard.execute(db, route, replace(request, path=path, **changes), handler))


def test_replayed_headers_match_the_vectors(guard, db, name):
    for case in vectors("replays")["cases"]:
        request, response = request_for(name, {}), Response(200, dict(case["headers"]))
        guard.execute(db, ROUTE, request, lambda write, response=response: response)
        headers = guard.execute(db, ROUTE, request, pytest.fail).headers
        for added in ("ringfence-outcome", "ringfence-resource", "ringfence-retry", "idempotency-replayed"):
            del headers[added]
        assert headers == dict(case["replayed"])


def test_a_response_with_a_credential_is_sent_once_and_not_stored(guard, db, name):
    file = vectors("credentials")
    assert (file["endings"], file["public_endings"]) == (list(ENDINGS), list(PUBLIC_ENDINGS))
    for case in file["cases"]:
        request, body = request_for(name, {}), case["body"].encode()
        response = Response(case["status"], {"cache-control": case.get("cache_control", "private")}, body)
        assert guard.execute(db, ROUTE, request, lambda _, response=response: response).body == body

        retry = outcome(guard.execute(db, ROUTE, request, pytest.fail))
        key = request.headers["idempotency-key"]
        [(stored,)] = db.execute("SELECT body FROM ringfence.operations WHERE key = %s", [key])
        assert (retry, stored) == (("replayed", body) if case["stored"] else ("answer_too_large", None)), case


@pytest.mark.parametrize("own", [None, "item/created"])
def test_a_replay_names_its_resource_but_only_the_handlers_name_is_stored(guard, db, name, own):
    request, response = request_for(name, {}), Response(200, version_headers(1, own))
    for handler in (lambda _: response, pytest.fail):
        headers = guard.execute(db, ROUTE, request, handler).headers
        assert headers["ringfence-resource"] == (own or f"item/{name}")

    [(stored,)] = db.execute("SELECT headers FROM ringfence.operations WHERE resource = %s", [f"item/{name}"])
    assert dict(stored).get("ringfence-resource") == own


def test_stored_routes_match_the_vectors(guard, db, name):
    route = replace(ROUTE, resource=f"item/{name}")
    for case in vectors("routes")["cases"]:
        request, params = request_for(name, {}), dict(zip("abc", case["params"], strict=False))
        post(guard, db, request, case["path"], route, method=case["method"], params=params)
        key = request.headers["idempotency-key"]
        [(headers,)] = db.execute("SELECT headers FROM ringfence.operations WHERE key = %s", [key])
        assert dict(headers)["ringfence-route"] == case["route"], case


@pytest.mark.parametrize("effect", [None, ExternalEffect(60)])
def test_key_is_not_replayed_on_another_route(guard, db, name, effect):
    request, route = request_for(name, {}), replace(ROUTE, effect=effect)
    assert post(guard, db, request, f"/{name}/enable", route) == "created"
    assert post(guard, db, request, f"/{name}/disable", route) == "fingerprint_conflict"
    assert post(guard, db, request, f"/{name}/enable", route, method="DELETE") == "fingerprint_conflict"
    assert post(guard, db, request, f"/api/v2/{name}/enable/", route) == "replayed"


def test_spelling_of_a_converted_parameter_is_not_another_route(guard, db):
    id = uuid.uuid4()
    for value, spelling in ((id, id.hex.upper()), (id.node, f"0{id.node}")):
        request = replace(request_for(str(value), {}), params={"id": value})
        assert [post(guard, db, request, f"/a/{each}") for each in (value, spelling)] == [
            "created",
            "replayed",
        ]


def test_request_without_its_real_path_has_no_route(guard, db, name):
    for paths in (["/", f"/a/{name}"], [f"/a/{name}", "/"]):
        request = request_for(name, {})
        assert [post(guard, db, request, path) for path in paths] == ["created", "replayed"]


def test_business_key_is_reused_and_then_replayed_on_another_route(guard, db, name):
    route = replace(ROUTE, business_key=lambda _: "order")
    assert post(guard, db, request_for(name, {}), "/pay", route) == "created"
    request = request_for(name, {})
    assert [post(guard, db, request, "/charge", route) for _ in range(2)] == ["reused", "replayed"]
