"""httpx, httpx2 and requests against a real guarded service and a real gateway."""

import io
import ssl
import time
from contextlib import closing
from functools import partial

import httpx
import pytest
import requests
import ringfence

from harness.gateway import Gateway, MockUpstream, Reply

from .senders import SENDERS
from .support import GATED, SCOPE, approve

PENDING = Reply(409, headers={"Ringfence-Error": "approval_pending"})


@pytest.fixture(params=SENDERS)
def send(request):
    """Send a request and follow redirects."""
    return partial(SENDERS[request.param], timeout=60)


@pytest.fixture
def other():
    with closing(MockUpstream()) as other:
        yield other


@pytest.fixture
def make_gateway(cluster, tenant, upstream, cleanup, tmp_path):
    config = f"""
        [upstreams.api]
        mode = "explicit"
        url = "{upstream.url}"
        routes = [
            {{ method = "POST", path = "/members", resource = "{SCOPE}", action = "add" }},
            {{ method = "GET", path = "/members", resource = "{SCOPE}" }},
        ]
    """

    def make(name):
        (tmp_path / name).mkdir()
        gateway = Gateway(tmp_path / name, cluster, config, tenant=tenant.name)
        cleanup.callback(gateway.kill)
        return gateway.start()

    return make


@pytest.fixture
def gateway(make_gateway):
    return make_gateway("gateway")


def authorized(server):
    return [request for request in server.requests if "Authorization" in request.headers]


def test_guarded_writes(cluster, tenant, client, connect, run, make_service, send, tmp_path):
    url = make_service("groups", cluster, "--tenant", tenant.name).url + "/v1/groups/on-call/members"
    with run.lease(SCOPE) as lease:
        auth = ringfence.GuardAuth(lease)
        created = send("PUT", url, json={"members": ["ann"]}, headers={"If-None-Match": "*"}, auth=auth)
        assert created.status_code == 200
    with pytest.raises(ringfence.LeaseLost):
        send("POST", url, json={"member": "eve"}, auth=auth)

    tenant.set_rules(GATED)
    with run.lease(SCOPE) as lease:
        unapproved = send("POST", url, json={"member": "eve"}, auth=ringfence.GuardAuth(lease))
        assert unapproved.json()["error"] == "approval_required"
    responses = []

    @client.once(
        SCOPE,
        "replace",
        slot="handover",
        idempotent=True,
        expected_version=created.headers["ETag"],
        on_approval=lambda _: approve(connect("approver")),
    )
    def replace(members):
        responses.append(send("PUT", url, json={"members": members}, auth=ringfence.GuardAuth()))
        assert responses[-1].status_code == 200, responses[-1].text
        if len(responses) == 1:
            raise TimeoutError
        return responses[-1].json()

    with pytest.raises(TimeoutError):
        replace(["bob"])
    assert replace(["bob"]) == {"members": ["bob"]}
    assert send("GET", url, auth=auth).headers["ETag"] == '"2"'


@pytest.mark.matrix_except("httpx2-async", "requests")
def test_gateway_writes(tenant, connect, run, send, gateway, upstream, pool):
    url, auth = gateway.url + "/api/members", ringfence.GatewayAuth(run, url=gateway.url)
    with run.lease(SCOPE) as lease:
        for _ in range(2):
            headers = {"idempotency-key": "first"}
            assert send("POST", url, json={"n": 1}, headers=headers, auth=auth).status_code == 201
        assert send("GET", url, auth=auth).status_code == 200
        tenant.set_rules(GATED)
        # The first pause of so long a wait is over a minute, so the decision must end it.
        patient = ringfence.GatewayAuth(lease, url=gateway.url, wait=86_400)
        response = pool.submit(send, "POST", url, json={"n": 2}, auth=patient)
        approve(connect("approver"))
        assert response.result(30).status_code == 201
        assert send("POST", url, json={"n": 3}, auth=auth).json()["error"] == "approval_pending"
    assert send("POST", url, json={}, auth=auth).json()["error"] == "out_of_scope"
    assert [write.json()["n"] for write in upstream.writes] == [1, 2]


@pytest.mark.matrix_except("httpx")
def test_gateway_url_is_required_or_in_the_profile(cluster, tenant, run, send, upstream, other, tmp_path):
    with pytest.raises(ringfence.ConfigurationError, match="RINGFENCE_GATEWAY_URL"):
        ringfence.GatewayAuth(run)

    (tmp_path / "gateway.url").write_text(upstream.url + "\n")
    client = ringfence.Client(cluster.urls, tenant.orchestrator.token, directory=tmp_path)
    with client, client.run() as with_profile:
        auth = ringfence.GatewayAuth(with_profile)
        with pytest.raises(ringfence.ConfigurationError, match="is not the gateway"):
            send("POST", other.url, json={}, auth=auth)
        send("POST", upstream.url, json={}, auth=auth)
    assert other.requests == [] and len(authorized(upstream)) == 1


@pytest.mark.matrix
def test_each_listed_replica_is_called(run, make_gateway, upstream):
    replicas = [make_gateway(name).url for name in ("first", "second")]
    auth = ringfence.GatewayAuth(run, url=replicas)
    with run.lease(SCOPE):
        for library, replica in zip((httpx, requests), replicas, strict=True):
            assert library.post(replica + "/api/members", json={}, auth=auth).status_code == 201
    assert len(upstream.writes) == 2


@pytest.mark.matrix_except("httpx", "httpx2-async", "requests")
def test_configured_gateway_is_the_only_origin(run, send, upstream, other, monkeypatch):
    monkeypatch.setenv("RINGFENCE_GATEWAY_URL", other.url)
    explicit = ringfence.GatewayAuth(run, url=["https://replica.test", upstream.url + "/api"])
    for auth, foreign in [(explicit, other), (ringfence.GatewayAuth(run), upstream)]:
        with pytest.raises(ringfence.ConfigurationError, match="is not the gateway"):
            send("GET", foreign.url, auth=auth)
    assert upstream.requests == other.requests == []

    upstream.script(Reply(307, headers={"Location": other.url}))
    assert send("POST", upstream.url, json={}, auth=explicit).status_code == 201
    assert authorized(upstream) == upstream.requests and authorized(other) == []


@pytest.mark.matrix_except("ftp:*")
@pytest.mark.parametrize("url", ["", [], "127.0.0.1:7300", "ftp://gateway.test", "http://", "http://a:b"])
def test_invalid_gateway_url_is_rejected(run, url):
    with pytest.raises(ringfence.ConfigurationError):
        ringfence.GatewayAuth(run, url=url)


@pytest.mark.matrix
def test_wait_outlasts_the_redirect_limit_of_httpx(run, upstream):
    upstream.default, started = PENDING, time.monotonic()
    response = httpx.post(upstream.url, auth=ringfence.GatewayAuth(run, url=upstream.url, wait=12))
    assert response.status_code == 409 and time.monotonic() - started >= 12
    assert len(upstream.writes) > 1


def test_streamed_body_is_resent_when_the_cluster_has_no_leader(run, upstream):
    auth = ringfence.GatewayAuth(run, url=upstream.url, wait=86_400)
    started = time.monotonic()
    for body in (io.BytesIO(b"ab"), iter([b"a", b"b"])):
        upstream.script(Reply(503, headers={"Ringfence-Error": "no_leader"}))
        assert requests.post(upstream.url, data=body, auth=auth).status_code == 201
        first, second = upstream.requests[-2:]
        assert first.body == second.body == b"ab" and first.headers == second.headers
    assert time.monotonic() - started < 60


@pytest.mark.matrix_except("httpx", "httpx2-async", "requests")
def test_grant_and_statement_follow_redirects_only_within_their_origin(run, send, upstream, other):
    with run.lease(SCOPE) as lease:
        attempt = ringfence.Attempt({"key": "a-key"}, lease, lease.lost, "a-statement")
        upstream.script(*(Reply(307, headers={"Location": to}) for to in ("/moved", other.url)))
        other.script(Reply(303, headers={"Location": "/next"}))
        send("POST", upstream.url, json={}, auth=ringfence.GuardAuth(attempt))
    tokens = {"ringfence-grant", "ringfence-approval"}
    received = [tokens & set(each.headers) for each in upstream.requests + other.requests]
    assert received == [tokens, tokens, set(), set()]


def test_grant_does_not_follow_a_redirect_from_https_to_http(run, other, binaries, tmp_path):
    binaries.cli("cluster", "certs", "--dir", tmp_path, "--name", "ringfence", "--node", "1=127.0.0.1")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "node-1.pem", tmp_path / "node-1-key.pem")
    # With the default ports, both requests would have the same `Host`.
    headers = {"Host": other.url.removeprefix("http://")}
    trusted = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    with closing(MockUpstream(tls)) as secure, run.lease(SCOPE) as lease:
        secure.script(Reply(307, headers={"Location": other.url}))
        auth = ringfence.GuardAuth(lease)
        httpx.post(secure.url, headers=headers, auth=auth, verify=trusted, follow_redirects=True)
    assert ["Ringfence-Grant" in each.headers for each in secure.requests + other.requests] == [True, False]


def test_redirect_that_is_followed_by_hand_gets_no_grant(run, upstream, other):
    events = []
    upstream.script(Reply(307, headers={"Location": other.url}))
    with run.lease(SCOPE) as lease, httpx.Client(auth=ringfence.GuardAuth(lease)) as http:
        response = http.post(upstream.url, extensions={"trace": lambda name, _: events.append(name)})
        assert events, "the caller's own trace function still runs"
        http.send(response.next_request)
    assert "Ringfence-Grant" not in other.requests[0].headers


def test_grant_reaches_only_its_origin_through_a_forward_proxy(run, upstream):
    upstream.script(*(Reply(307, headers={"Location": to}) for to in ("/moved", "http://other.test/")))
    with run.lease(SCOPE) as lease, httpx.Client(proxy=upstream.url, follow_redirects=True) as http:
        http.post("http://target.test/", auth=ringfence.GuardAuth(lease))
    assert ["Ringfence-Grant" in each.headers for each in upstream.requests] == [True, True, False]
