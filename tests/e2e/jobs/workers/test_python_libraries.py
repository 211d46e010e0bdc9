"""The parts of a job that depend on Python's HTTP libraries."""

from contextlib import suppress

import httpx2
import pytest
import requests
import ringfence
from ringfence import OutcomeUnknown, StepError, WriteRejected
from urllib3 import Retry

from harness.api import HTTP
from harness.gateway import DROP, Reply
from leases.python_client.senders import LOST, NO_CERTIFICATES, SENDERS
from leases.python_client.support import approve

from .driver import Crash
from .marks import each_library, guard_in_ci, guard_only
from .order import PythonOrder
from .shop import INVALID


@pytest.fixture
def order(shop, client):
    return PythonOrder(shop, client)


@pytest.fixture
def lease(order):
    lease = order.take().acquire()
    yield lease
    lease.release()


@pytest.mark.matrix_except("guard-*")
@each_library
def test_truncated_response_counts_as_lost(shop, order, lease, library):
    order.request = SENDERS[library]

    def truncate(request):
        return Reply(201, headers=shop.forward(request).headers, chunks=[b"{"], truncated=True)

    def ship():
        assert order.send(lease, "ship", INVALID).status_code == 400
        shop.front.script(truncate)
        with pytest.raises(LOST):
            order.send(lease, "ship", "first")
        with pytest.raises(OutcomeUnknown):
            order.send(lease, "log")
        with pytest.raises(ringfence.AlreadyWritten) as raised:
            order.send(lease, "ship", "second")
        return raised.value.response.json()["id"]

    number = lease.step("ship", ship)
    assert order.rows == {number: "ship first"}


@pytest.mark.matrix_except("guard-httpx", "explicit-requests")
@each_library
def test_refused_or_rejected_write_raises(order, lease, library):
    order.request = SENDERS[library]
    with pytest.raises(StepError, match="named step"):
        order.send(lease, "unnamed")
    with pytest.raises(StepError, match="already made a write"):
        lease.step("twice", lambda: [order.write(lease, "first") for _ in range(2)])
    with pytest.raises(WriteRejected) as raised:
        lease.step("ship", lambda: order.send(lease, "ship", INVALID).status_code)
    assert raised.value.status == 400 and order.effects == ["first"]


@pytest.mark.matrix_except("requests-*")
@guard_only
@each_library
def test_request_is_resent_under_a_new_key(shop, order, lease, library):
    order.request = SENDERS[library]
    shop.front.script(Reply(422, {"error": "fingerprint_conflict", "state": "failed"}))
    order.step(lease, "ship")
    assert order.outcomes == ["not_done", "done"]


@pytest.mark.matrix_except("guard-httpx")
@each_library
@guard_in_ci
def test_resumed_writes_are_recorded(shop, order, lease, library):
    order.request = SENDERS[library]
    lease.resume()
    shop.front.script(shop.forward, shop.lose_response)
    for name in ("ann", "bob", INVALID):
        with suppress(*LOST):
            order.send(lease, "comment", name, name=name)
    assert [write.outcome for write in lease.resume().writes] == ["done", "done", "not_done"]


@pytest.mark.matrix_except("httpx-*", "requests-*")
@guard_only
@each_library
def test_redirect_is_judged_by_the_response_to_the_write(shop, order, lease, library):
    order.request = SENDERS[library]
    moved = {"Location": f"{order.url}/moved"}
    for name, replies in {
        "moved": [Reply(307, headers=moved)],
        "committed": [Reply(303, headers=moved | {"Ringfence-Outcome": "applied"}), Reply(404)],
        "sign-in": [Reply(302, headers=moved), Reply(200)],
    }.items():
        shop.front.script(*replies)
        with suppress(OutcomeUnknown):
            lease.step(name, lambda: order.send(lease, "ship").status_code)
    assert order.outcomes == ["done", "done", "unknown"]


@pytest.mark.matrix_except("guard-*")
@pytest.mark.parametrize("library", ["httpx", "requests"])
def test_request_object_can_be_resent_only_in_its_step(shop, order, lease, library, cleanup):
    http, sends = cleanup.enter_context(requests.Session()), []

    def ship():
        arguments, auth = (
            {"method": "POST", "url": f"{order.url}/ship", "json": {"text": ""}},
            shop.auth(lease),
        )
        if library == "httpx":
            request = HTTP.build_request(**arguments)
            sends.append(lambda: HTTP.send(request, auth=auth))
        else:
            prepared = requests.Request(**arguments, auth=auth).prepare()
            sends.append(lambda: http.send(prepared))
        shop.front.script(shop.lose_response)
        with pytest.raises(LOST):
            sends[0]()
        return sends[0]().status_code

    assert lease.step("ship", ship) == 201
    with pytest.raises(StepError):
        sends[0]()
    assert order.effects == ["ship"]


@guard_only
def test_rejection_of_a_transports_retry_leaves_the_write_unknown(shop, order, lease):
    with requests.Session() as http:
        http.mount("http://", requests.adapters.HTTPAdapter(max_retries=Retry(1, allowed_methods=None)))
        order.request = http.request
        shop.front.script(DROP, Reply(429))
        with pytest.raises(requests.HTTPError):
            order.step(lease, "ship")
    assert order.outcomes == ["unknown"]


@pytest.mark.matrix_except("httpx2-*")
@guard_only
@pytest.mark.parametrize("library", ["httpx2", "requests", "function"])
def test_lookup_passes_the_services_authentication(shop, order, cleanup, library):
    shop.front.default = lambda request: (
        shop.forward(request) if "X-Api-Key" in request.headers else Reply(401)
    )
    with pytest.raises(LOST), order.take() as lease:
        lease.resume()
        shop.script_writes(shop.lose_response)
        order.send(lease, "ship", headers={"X-Api-Key": "secret"})
    with suppress(Crash), order.take() as lease:
        assert "unknown; it may have taken effect" in lease.resume().text
        raise Crash

    http = httpx2.Client(verify=NO_CERTIFICATES) if library == "httpx2" else requests.Session()
    cleanup.enter_context(http).headers.update({"X-Api-Key": "secret"})
    with order.take(http=(lambda url: http) if library == "function" else http) as lease:
        assert lease.resume().writes[0].outcome == "done"


@pytest.mark.matrix_except("httpx-*", "requests-*")
@guard_only
@each_library
def test_approved_write_is_resent_with_its_statement(tenant, approver, order, pool, library):
    def ship():
        auth = ringfence.GuardAuth(wait=60)
        return SENDERS[library]("POST", f"{order.url}/ship", json={"text": "now"}, auth=auth).status_code

    tenant.set_rules({"scope": order.resource, "approval": "per_operation"})
    pool.submit(approve, approver)
    with order.take() as lease:
        assert lease.step("ship", ship) == 201
    assert order.effects == ["ship now"]
