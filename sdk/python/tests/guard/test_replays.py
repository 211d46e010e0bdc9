"""A stored response is replayed only on the route that produced it."""

import pytest

from ringfence.guard import Rejection, Request, Response
from ringfence.guard._write.replays import route_digest, stored_headers, stored_response

from ..support import vectors


def verdict(route):
    first = Response(201, {"ETag": '"1"', "Set-Cookie": "session=1"})
    return {"status": 201, "headers": stored_headers(first, route, is_paired=True), "body": "b2s="}


def test_routes_match_the_vectors():
    for case in vectors("routes"):
        params = {str(index): value for index, value in enumerate(case["params"])}
        assert route_digest(Request(case["method"], case["path"], {}, params)) == case["route"], case


@pytest.mark.parametrize(("first", "second"), [("ship", "ship"), (None, "ship"), ("ship", None)])
def test_a_retry_gets_the_response_without_private_headers(first, second):
    assert stored_response(verdict(first), second) == Response(201, {"etag": '"1"'}, b"ok")


def test_a_write_to_another_route_is_not_acknowledged_with_the_response():
    with pytest.raises(Rejection) as raised:
        stored_response(verdict("ship"), "cancel")
    assert raised.value.code == "fingerprint_conflict"


@pytest.mark.parametrize("path", ["", "/"])
def test_a_placeholder_for_a_path_has_no_route(path):
    assert route_digest(Request("POST", path, {}, {"id": "7"})) is None


def test_a_parameter_does_not_remove_a_fixed_segment_that_resembles_it():
    first, second = (Request("POST", f"/flags/07/{each}", {}, {"id": each}) for each in "78")
    assert route_digest(first) == route_digest(second)
