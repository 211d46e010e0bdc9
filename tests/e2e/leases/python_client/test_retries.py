"""A retry through an adapter keeps its key, and another write gets a new one."""

import pickle
import threading
from contextlib import closing, suppress

import pytest
import requests
import ringfence

from harness import wait_until
from harness.gateway import DROP, Reply

from .senders import LOST, SENDERS
from .support import SCOPE, Relay

# httpx and httpx2 share one blocking flow and one async flow, and test_adapters.py runs all four pairs.
LIBRARIES = ("httpx", "httpx2-async", "requests")
each_library = pytest.mark.parametrize("send", [SENDERS[name] for name in LIBRARIES], ids=LIBRARIES)


@pytest.fixture
def lease(run):
    with run.lease(SCOPE) as lease:
        yield lease


def keys(upstream):
    """Return the keys that have arrived since the last call, with one letter for each."""
    sent = [request.headers["Idempotency-Key"] for request in upstream.requests]
    upstream.requests.clear()
    return "".join("abcdef"[list(dict.fromkeys(sent)).index(key)] for key in sent)


@pytest.mark.matrix
def test_guard_replays_a_retry_after_a_lost_response(cluster, tenant, lease, make_service):
    with closing(Relay(make_service("groups", cluster, "--tenant", tenant.name).url)) as relay:

        def create():
            url, auth = relay.url + "/v1/groups/on-call/members", ringfence.GuardAuth(lease)
            return requests.put(url, json={"members": ["ann"]}, headers={"If-None-Match": "*"}, auth=auth)

        relay.after = lambda _: DROP if len(relay.requests) == 1 else None
        with pytest.raises(requests.ConnectionError):
            create()
        assert [create().status_code for _ in range(2)] == [200, 412]


@pytest.mark.matrix_except("guard-requests", "gateway-httpx", "guard-httpx2-async")
@each_library
@pytest.mark.parametrize("adapter", ["guard", "gateway"])
def test_key_lasts_until_a_response_settles_the_write(lease, upstream, send, adapter):
    auth = (
        ringfence.GuardAuth(lease) if adapter == "guard" else ringfence.GatewayAuth(lease, url=upstream.url)
    )
    code = "operation_in_progress"
    busy = Reply(409, {"error": code}, {"Ringfence-Error": code} if adapter == "gateway" else {})
    for replies, expected in [
        ([], "ab"),
        ([DROP, busy, Reply(429), Reply(504)], "aaaaab"),
        ([Reply(chunks=[b"{"], truncated=True)], "aab"),
        ([Reply(400)], "abc"),
        ([Reply(500, headers={"Ringfence-State": "failed"})], "abc"),
    ]:
        upstream.script(*replies)
        for _ in expected:
            with suppress(*LOST):
                send("POST", upstream.url, files={"file": b"text"}, auth=auth)
        assert keys(upstream) == expected


@pytest.mark.matrix_except("guard-requests", "gateway-httpx")
@each_library
@pytest.mark.parametrize("adapter", ["guard", "gateway"])
def test_equal_write_needs_a_key_after_another_write_or_lease(run, upstream, send, adapter):
    leases = [run.lease(SCOPE).acquire()]
    upstream.default = Reply(201, headers={"Ringfence-Operation": "op_1"})

    def post(path, *replies, method="POST", **options):
        upstream.script(*replies)
        gateway = ringfence.GatewayAuth(run, url=upstream.url)
        auth = ringfence.GuardAuth(leases[-1]) if adapter == "guard" else gateway
        with suppress(*LOST):
            send(method, upstream.url + path, auth=auth, **options)

    for interruption in (
        lambda: post("/start"),
        lambda: post("/start", DROP, headers={"Idempotency-Key": "own"}),
        lambda: leases[-1].headers(),
        lambda: (leases[-1].release(), leases.append(run.lease(SCOPE).acquire())),
    ):
        post("/stop", DROP)
        interruption()
        del upstream.requests[1:]
        with pytest.raises(ringfence.InvalidRequest, match="set Idempotency-Key") as raised:
            post("/stop")
        post("/stop", headers={"Idempotency-Key": f'"{raised.value.key}"'})
        post("/stop")
        assert keys(upstream) == "aab"

    code = "approval_pending"
    for first, harmless in (
        (DROP, lambda: post("/status", method="GET")),
        (DROP, lambda: post("/start", Reply(400))),
        (DROP, lambda: post("/start", headers={"Ringfence-Preview": "true"})),
        (Reply(409, {"error": code}, {"Ringfence-Error": code}), lambda: post("/start")),
        *([(DROP, lambda: post("/model", Reply()))] if adapter == "gateway" else []),
    ):
        post("/stop", first)
        harmless()
        del upstream.requests[1:]
        post("/stop")
        assert keys(upstream) == "aa"


@pytest.mark.matrix_except("POST-requests", "PUT-httpx")
@each_library
@pytest.mark.parametrize("method", ["POST", "PUT"])
def test_write_for_another_tenant_neither_retries_nor_replaces_a_lost_one(lease, upstream, send, method):
    def write(tenant, token):
        headers = {"X-Tenant-Id": tenant, "Authorization": token}
        with suppress(*LOST):
            send(method, upstream.url, headers=headers, auth=ringfence.GuardAuth(lease))

    upstream.script(DROP, DROP)
    for tenant, token in [("a", "first"), ("b", "first"), ("b", "second"), ("c", "second")]:
        write(tenant, token)
    assert keys(upstream) == "abbc"
    with pytest.raises(ringfence.InvalidRequest, match="another write has followed it"):
        write("a", "second")


@pytest.mark.matrix_except("lease-X-Region", "resumed job-X-Shard")
@pytest.mark.parametrize("header", ["X-Region", "X-Shard"])
@pytest.mark.parametrize("is_resumed", [False, True], ids=["lease", "resumed job"])
def test_equal_write_for_another_location_needs_a_key(client, upstream, cleanup, header, is_resumed):
    def write(location, **headers):
        requests.post(upstream.url, headers={header: location, **headers}, auth=ringfence.GuardAuth(lease))

    if is_resumed:
        lease = cleanup.enter_context(client.take(client.assign_job(header, SCOPE), routing=[]))
        lease.resume()
    else:
        lease = cleanup.enter_context(cleanup.enter_context(client.run()).lease(SCOPE))
    upstream.script(DROP)
    with pytest.raises(LOST):
        write("1")
    with pytest.raises(ringfence.InvalidRequest, match="other routing headers") as raised:
        write("2")
    assert raised.value.code == "idempotency_key_missing"

    write("1")
    write("2")
    assert keys(upstream) == "aab"


def test_retry_that_fails_before_its_headers_leaves_the_key_to_the_next(lease, upstream):
    upstream.script(DROP)
    for proxies in ({}, {"http": "http://"}, {}):
        with suppress(*LOST):
            requests.post(upstream.url, proxies=proxies, auth=ringfence.GuardAuth(lease))
    assert keys(upstream) == "aa"


@each_library
def test_write_of_another_thread_is_continued_only_after_it_has_failed(lease, upstream, send, pool):
    auth, dropped = ringfence.GuardAuth(lease), threading.Event()
    upstream.script(Reply(None, after=dropped))
    first = pool.submit(send, "POST", upstream.url, auth=auth, timeout=60)
    wait_until("the first write arrives", lambda: upstream.requests)
    send("POST", upstream.url, auth=auth)
    dropped.set()
    assert isinstance(first.exception(), LOST)
    response = send("POST", upstream.url, auth=auth)
    assert keys(upstream) == "aba" and pickle.loads(pickle.dumps(response)).status_code == 201


def test_requests_that_are_prepared_ahead_are_separate_writes(lease, upstream):
    auth = ringfence.GuardAuth(lease)
    first, second = (requests.Request("POST", upstream.url, auth=auth).prepare() for _ in range(2))
    upstream.script(DROP)
    with requests.Session() as http:
        for request in (first, first, second):
            with suppress(*LOST):
                http.send(request)
        http.post(upstream.url, auth=auth)
    assert keys(upstream) == "aabc"
