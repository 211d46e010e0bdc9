"""The HTTP endpoints under /ui: headers, cookies, CSRF and paths."""

import re
import ssl

import httpx
import pytest

from approvals.rules.tenant import Run, outcome
from harness import ConsoleClient, wait_until
from harness.console import CSRF_HEADER

from .support import CURRENT, open_session, seconds_left

FREEZE = {"frozen": True, "reason": "test"}
PUBLIC_URL = "https://ringfence.example.com"
POLICY = {
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    "img-src 'self'",
    "connect-src 'self'",
    "base-uri 'none'",
    "form-action 'self'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
}
HEADERS = {
    "x-frame-options": "DENY",
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
}


def cookie_attributes(response):
    return {part.strip().lower() for part in response.headers["set-cookie"].split(";")[1:]}


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/ui", 200),
        ("GET", "/ui/", 200),
        ("GET", "/ui/resources/orders/eu/**", 200),
        ("GET", "/ui/assets/missing.js", 404),
        ("GET", "/ui/auth/config", 200),
        ("GET", "/ui/api/v1/summary", 401),
        ("POST", "/ui/auth/sign-in", None),
        ("POST", "/ui/leases", None),
    ],
)
def test_every_response_has_the_security_headers(console, method, path, status):
    response = console.send(method, path)
    assert response.status_code == status if status else response.is_client_error
    assert {part.strip() for part in response.headers["content-security-policy"].split(";")} == POLICY
    assert {name: response.headers.get(name) for name in HEADERS} == HEADERS


def test_assets_are_revalidated(console):
    paths = re.findall(r'"(/ui/assets/[^"]+)"', console.send("GET", "/ui").text)
    assert paths
    for path in paths:
        response = console.send("GET", path, {})
        assert (response.status_code, response.headers["cache-control"]) == (200, "no-cache")
        assert console.send("GET", path, {"If-None-Match": response.headers["etag"]}).status_code == 304


@pytest.mark.parametrize(
    "path",
    ["../package.json", "%2e%2e/package.json", "..%2fpackage.json", "..\\package.json", "%00", "%ff", "."],
)
def test_only_the_files_of_the_console_are_served(console, path):
    assert console.send("GET", f"/ui/assets/{path}").status_code in (400, 404)


@pytest.mark.parametrize(
    "path",
    ["/metrics", "/v1/../metrics", "/v1/%2e%2e/metrics", "/ui/api/v1/summary", "/v1/missing", "/v1", "/"],
)
def test_only_api_routes_are_served_under_the_api_prefix(console, tenant, path):
    response = console.sign_in(tenant.admin.token).api("GET", path)
    assert response.status_code in (400, 404)
    assert response.headers["content-type"] == "application/problem+json"


def test_sign_in_sets_a_cookie_that_scripts_and_other_sites_cannot_use(cluster, console, tenant):
    response = console.try_sign_in(tenant.approver.token)
    assert re.match(r"ringfence_[0-9a-f]{8}=", response.headers["set-cookie"])
    assert cookie_attributes(response) >= {"httponly", "samesite=strict", "path=/ui"}
    assert "secure" not in cookie_attributes(response)
    assert tenant.approver.token not in response.headers["set-cookie"]
    assert "rfs_" not in response.text
    for url in cluster.urls:
        summary = console.with_cookies(response).at(url).api("GET", "/v1/summary")
        assert (summary.status_code, summary.headers["cache-control"]) == (200, "no-store")


def test_the_cookie_is_secure_with_tls(make_cluster, binaries, tmp_path):
    binaries.cli("cluster", "certs", "--dir", tmp_path, "--name", "test", "--node", "1=127.0.0.1")
    config = {"tls.api_cert_file": f"{tmp_path}/node-1.pem", "tls.api_key_file": f"{tmp_path}/node-1-key.pem"}
    cluster = make_cluster(1, config=config, start=False)
    url = cluster.nodes[0].start("--bootstrap").url.replace("http:", "https:")
    trust = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    with httpx.Client(base_url=url, verify=trust, trust_env=False, headers=CSRF_HEADER) as client:
        wait_until("the node is ready", lambda: client.get("/readyz").is_success)
        response = client.post("/ui/auth/sign-in", json={"token": cluster.operator_token})
    assert "secure" in cookie_attributes(response)


def test_settings_for_a_load_balancer(make_cluster, console, tenant):
    cluster = make_cluster(1, config={"console.url": PUBLIC_URL, "console.session_hours": 2})
    behind = ConsoleClient(cluster.urls[0])
    body = {"token": cluster.role("admin").token}

    response = behind.send("POST", "/ui/auth/sign-in", CSRF_HEADER | {"Origin": PUBLIC_URL}, json=body)

    assert "secure" in cookie_attributes(response)
    assert seconds_left(response.json()) == pytest.approx(2 * 3600, abs=60)
    # Cookies ignore the port, so two clusters on one host need different names.
    cookies = behind.with_cookies(response).cookie, console.sign_in(tenant.admin.token).cookie
    assert len({cookie.split("=")[0] for cookie in cookies}) == 2
    for url, name in ((behind.url, "default"), (console.url, tenant.name)):
        assert ConsoleClient(url, "; ".join(cookies)).api("GET", CURRENT).json()["tenant"] == name


def test_sign_out_ends_the_session_and_clears_the_cookie(cluster, console, tenant):
    signed_in = console.sign_in(tenant.approver.token)
    response = signed_in.at(cluster.urls[1]).send("POST", "/ui/auth/sign-out")
    assert response.status_code == 204
    assert {"max-age=0", "path=/ui"} <= cookie_attributes(response)
    assert {signed_in.at(url).api("GET", "/v1/summary").status_code for url in cluster.urls} == {401}


def test_sign_in_rejects_other_credentials(cluster, console, tenant):
    used = open_session(tenant.approver, link=True).token
    console.sign_in(used)
    forbidden = Run(tenant).api.token, cluster.role("gateway", tenant=tenant.name).token
    for token in ("unknown", "rfl_unknown", "ünknown\nline", used, *forbidden):
        response = console.try_sign_in(token)
        assert response.status_code == (403 if token in forbidden else 401), token
        assert "set-cookie" not in response.headers


@pytest.mark.parametrize(
    "content", [b"", b"{", b"[]", b'{"token": 1}', b'{"token": "%s"}' % (b"a" * 400_000)], ids=len
)
def test_a_malformed_or_oversized_sign_in_is_rejected(console, content):
    headers = CSRF_HEADER | {"Content-Type": "application/json"}
    response = console.send("POST", "/ui/auth/sign-in", headers, content=content)
    assert response.status_code in ((413,) if len(content) > 100 else (400, 422))
    assert response.headers["content-type"] == "application/problem+json"


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Sec-Fetch-Site": "same-origin"},
        CSRF_HEADER | {"Sec-Fetch-Site": "cross-site"},
        CSRF_HEADER | {"Sec-Fetch-Site": "same-site"},
        CSRF_HEADER | {"Origin": "https://elsewhere.example"},
        CSRF_HEADER | {"Origin": "http://127.0.0.1"},
        CSRF_HEADER | {"Origin": "null"},
    ],
    ids=str,
)
def test_requests_from_other_origins_have_no_effect(console, tenant, headers):
    signed_in = console.sign_in(tenant.admin.token)
    for method, path, body in [
        ("POST", "/ui/api/v1/gateway/freeze", FREEZE),
        ("GET", "/ui/api/v1/summary", None),
        ("POST", "/ui/auth/sign-in", {"token": tenant.admin.token}),
        ("POST", "/ui/auth/sign-out", None),
    ]:
        assert outcome(signed_in.send(method, path, headers, json=body)) == (403, "forbidden"), path
    assert signed_in.api("GET", "/v1/summary").json()["freeze_reason"] is None


def test_requests_from_the_console_are_accepted(console, tenant):
    signed_in = console.sign_in(tenant.admin.token)
    for headers in ({"Sec-Fetch-Site": "same-origin"}, {"Origin": console.url}):
        assert signed_in.send(
            "POST", "/ui/api/v1/gateway/freeze", CSRF_HEADER | headers, json=FREEZE
        ).is_success


def test_a_preflight_request_is_not_granted(console):
    headers = {"Origin": "https://elsewhere.example", "Access-Control-Request-Method": "POST"}
    response = console.send("OPTIONS", "/ui/api/v1/gateway/freeze", headers)
    assert not any(name.startswith("access-control-") for name in response.headers)


def test_the_cookie_is_a_credential_only_under_the_api_prefix(console, tenant):
    signed_in = console.sign_in(tenant.admin.token)
    assert signed_in.send("GET", "/v1/summary").status_code == 401
    assert signed_in.api("GET", "/v1/tokens").status_code == 403


def test_a_disabled_console_serves_nothing(make_cluster):
    cluster = make_cluster(1, config={"console.enabled": False})
    console = ConsoleClient(cluster.urls[0])
    for path in ("/ui", "/ui/leases", "/ui/assets/index.html", "/ui/auth/config", "/ui/api/v1/summary"):
        assert console.send("GET", path).status_code == 404, path
    assert console.try_sign_in(cluster.operator_token).status_code == 404
    cluster.role("admin").call("GET", "/v1/summary")
