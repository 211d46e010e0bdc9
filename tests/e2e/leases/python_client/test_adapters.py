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

from harness import wait_until
from harness.api import HTTP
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
        store=tmp_path,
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


def test_gateway_writes(tenant, connect, run, send, gateway, upstream, pool, tmp_path):
    url, auth = gateway.url + "/api/members", ringfence.GatewayAuth(run)
    with run.lease(SCOPE) as lease:
        for _ in range(2):
            headers = {"idempotency-key": ringfence.IntentStore(tmp_path).key("first")}
            assert send("POST", url, json={"n": 1}, headers=headers, auth=auth).status_code == 201
        assert send("GET", url, auth=auth).status_code == 200
        tenant.set_rules(GATED)
        # The first pause of so long a wait is over a minute, so the decision must end it.
        patient = ringfence.GatewayAuth(lease, wait=86_400)
        response = pool.submit(send, "POST", url, json={"n": 2}, auth=patient)
        approve(connect("approver"))
        assert response.result(30).status_code == 201
        assert send("POST", url, json={"n": 3}, auth=auth).json()["error"] == "approval_pending"
    assert send("POST", url, json={}, auth=auth).json()["error"] == "out_of_scope"
    assert [write.json()["n"] for write in upstream.writes] == [1, 2]


def test_first_request_to_another_origin_is_not_sent(run, send, gateway, other):
    auth = ringfence.GatewayAuth(run)
    # Neither does a redirect to the gateway make an origin the gateway.
    for reply in (Reply(401), Reply(307, headers={"Location": gateway.url + "/api/members"})):
        other.default = reply
        with pytest.raises(ringfence.ConfigurationError, match="RINGFENCE_GATEWAY_URL"):
            send("POST", other.url + "/members", json={"secret": 1}, auth=auth)
    assert authorized(other) == other.writes == [] and not any(each.body for each in other.requests)

    assert send("GET", gateway.url + "/api/members", auth=auth).status_code == 200
    other.requests.clear()
    with pytest.raises(ringfence.ConfigurationError, match=f"is not the gateway {gateway.url}"):
        send("GET", other.url, auth=ringfence.GatewayAuth(run))
    assert authorized(other) == []


def test_origin_that_imitates_a_gateway_gets_no_credential(tenant, run, send, gateway, other):
    wait_until("the gateway has announced itself", lambda: tenant.admin.call("GET", "/v1/gateways")["items"])
    earlier = HTTP.get(gateway.url + "/metrics", headers={"Ringfence-Challenge": "ab"}).headers[
        "Ringfence-Proof"
    ]
    for proof in ({}, {"Ringfence-Proof": earlier}, {"Ringfence-Proof": "not a proof"}):
        other.default = Reply(401, headers={"Ringfence-Error": "unauthenticated", **proof})
        with pytest.raises(ringfence.ConfigurationError, match="not a gateway"):
            send("POST", other.url, auth=ringfence.GatewayAuth(run))
    assert authorized(other) == []


def test_origin_without_a_proof_gets_no_credential_before_any_gateway_has_started(tenant, run, send, other):
    tenant.cluster.role("gateway", tenant=tenant.name)
    other.default = Reply(401, headers={"Ringfence-Error": "unauthenticated"})
    with pytest.raises(ringfence.ConfigurationError, match="not a gateway"):
        send("POST", other.url, json={}, auth=ringfence.GatewayAuth(run))
    assert other.requests and authorized(other) == other.writes == []


def test_each_replica_is_recognized(run, make_gateway, upstream):
    replicas = [make_gateway(name) for name in ("first", "second")]
    with run.lease(SCOPE):
        for library, replica in zip(
            (httpx, requests, httpx, requests), replicas + replicas[::-1], strict=True
        ):
            assert (
                library.post(
                    replica.url + "/api/members", json={}, auth=ringfence.GatewayAuth(run)
                ).status_code
                == 201
            )
    assert len(upstream.writes) == 4


def test_gateway_is_recognized_behind_a_proxy_that_serves_only_its_prefix(run, send, gateway, other):
    def forward(request):
        if not request.path.startswith("/prefix/"):
            return Reply(404)
        url = gateway.url + request.path.removeprefix("/prefix")
        response = HTTP.request(request.method, url, headers=request.headers, content=request.body)
        headers = {name: value for name, value in response.headers.items() if name.startswith("ringfence")}
        return Reply(response.status_code, response.content, headers)

    other.default = forward
    with run.lease(SCOPE):
        response = send("POST", other.url + "/prefix/api/members", json={}, auth=ringfence.GatewayAuth(run))
    assert response.status_code == 201 and len(authorized(other)) == 1


def test_recognition_works_with_a_hook_that_raises_for_errors(client, gateway):
    url = gateway.url + "/api/members"
    hooks = {"response": [lambda response, **_: response.raise_for_status()]}
    with client.run() as run, httpx.Client(event_hooks=hooks, auth=ringfence.GatewayAuth(run)) as http:
        assert http.get(url).status_code == 200
    with client.run() as run:
        assert requests.get(url, hooks=hooks, auth=ringfence.GatewayAuth(run)).status_code == 200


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


@pytest.mark.parametrize("url", ["", [], "127.0.0.1:7300", "ftp://gateway.test", "http://", "http://a:b"])
def test_invalid_gateway_url_is_rejected(run, url):
    with pytest.raises(ringfence.ConfigurationError):
        ringfence.GatewayAuth(run, url=url)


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
