"""The headers of a tool's write, before and after its target has rejected it."""

import httpx
import pytest

from ringfence._keys.route import RoutingNames, parts_of
from ringfence._request.responses import READ_POSITION
from ringfence.agents._checks.write_positions import WritePositions
from ringfence.agents._conversation.positions import Positions
from ringfence.agents._conversation.versions import Versions
from ringfence.agents._execution import requests as _requests
from ringfence.agents._execution.requests import RESOURCE, WANT_RESOURCE, Reading, Writing
from ringfence.agents._execution.routes import MAX_ROUTES, VersionedRoutes

from ..support import URL, response

POSITION = f"{'a' * 20}.{1:013}"


@pytest.fixture(autouse=True)
def routes(monkeypatch):
    monkeypatch.setattr(_requests, "ROUTES", routes := VersionedRoutes())
    routes.add(f"PUT {URL}/1", "order/1")
    return routes


def write(path="2", headers=None, receipts=("v,order/2,/a,5", "v,cart/2,/b,4"), is_gateway=False):
    request = httpx.Request("PUT", f"{URL}/{path}", headers=headers)
    call = Writing("save", Versions(receipts), (), WritePositions(Positions("job", receipts)))
    call.on_write(request, is_gateway)
    return request, call.latest


def condition(request):
    return [
        request.headers[each] for each in ("If-Match", RESOURCE, WANT_RESOURCE) if each in request.headers
    ]


def test_only_a_known_route_gets_a_version_at_once():
    request, _ = write()
    assert condition(request) == ['"5"', "order/2", "true"] and not parts_of(request, RoutingNames())
    assert condition(write("3")[0]) == condition(write("2/notes")[0]) == []


@pytest.mark.parametrize(
    ("rejection", "resent", "following"),
    [
        (response(428, resource="order/2"), ['"5"'], ['"5"', "order/2", "true"]),
        (response(428, resource="cart/2"), ['"4"'], ['"4"', "cart/2", "true"]),
        (response(400, {"error": "invalid_precondition"}), [], []),
        (
            response(428, {"error": "precondition_required", "resources": ["order/2"]}, resource="order/2"),
            [],
            [],
        ),
    ],
    ids=["the same resource", "another resource", "no version", "read positions"],
)
def test_a_wrong_expectation_is_corrected(rejection, resent, following):
    request, sent = write()
    assert sent.receive(request, rejection) and condition(request) == resent
    assert not sent.receive(request, rejection)
    assert condition(write()[0]) == following


def test_an_expected_version_in_a_resent_request_does_not_become_the_tools_own():
    request, sent = write(headers=write()[0].headers)
    assert not sent.receive(request, response(428, resource="unread/2"))


def test_the_oldest_route_is_evicted(routes):
    for number in range(MAX_ROUTES):
        assert condition(write()[0])
        routes.add(f"PUT {URL}/{number}", "order/x")
    assert not condition(write()[0])


def test_another_path_of_a_gateway_gets_positions_only_after_asking_for_them():
    reading = Reading("read")
    listed = httpx.Response(200, headers={READ_POSITION: POSITION})
    reading.on_read(httpx.Request("GET", "http://shop.test/search"), listed, is_gateway=True)
    request, sent = write(receipts=reading.receipts, is_gateway=True)
    assert reading.is_versioned and READ_POSITION not in request.headers

    rejection = response(428, {"error": "precondition_required", "resources": ["order/2"]})
    assert sent.receive(request, rejection) and request.headers[READ_POSITION].startswith(POSITION)
    assert not sent.receive(request, rejection)


@pytest.mark.parametrize("count", [63, 64])
def test_the_model_is_told_what_to_read_and_when_to_split(count):
    request, sent = write("bulk")
    resources = [f"order/{number}" for number in range(count)]
    sent.receive(request, response(412, {"error": "stale_version", "resources": resources}))
    assert ", ".join(resources) in sent.advice and ("split" in sent.advice) == (count == 64)
