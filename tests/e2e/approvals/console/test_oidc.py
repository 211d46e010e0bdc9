"""Single sign-on against a real OpenID provider."""

from contextlib import closing

import httpx
import pytest
from playwright.sync_api import expect

from harness import Api, Cluster, ConsoleClient
from harness.api import HTTP
from harness.cluster import SLOW_TIMERS

from .oidc_provider import CALLBACK, Provider, Visitor
from .scenarios import approve, button

GROUPS = [
    {"group": "payments-leads", "tenant": "payments", "roles": ["approver"]},
    {"group": "sre", "tenant": "platform", "roles": ["admin", "auditor"]},
    {"group": "compliance", "tenant": "payments", "roles": ["auditor"]},
]


def claims(login, *groups, **others):
    return {"email": f"{login}@example.com", "email_verified": True, "groups": groups, **others}


ACCOUNTS = {
    "lead": {"id_token": claims("lead", "staff", "payments-leads")},
    "by-userinfo": {"userinfo": claims("by-userinfo", "sre")},
    "split": {
        "id_token": {"email": "split@example.com", "email_verified": True},
        "userinfo": {"groups": ["sre"]},
    },
    "several": {"id_token": claims("several", "sre", "compliance", "payments-leads")},
    "accented": {"id_token": claims("é'x", "sre")},
    "leaver": {"id_token": claims("leaver", "sre")},
    "outsider": {"id_token": claims("outsider", "staff", "SRE", "sre-interns")},
    "ungrouped": {"id_token": claims("ungrouped")},
    "unverified": {"id_token": claims("unverified", "sre", email_verified=False)},
    "unverified-in-userinfo": {"userinfo": claims("unverified", "sre", email_verified=False)},
    "nameless": {"id_token": {"groups": ["sre"]}},
    "nested": {"id_token": {"nickname": "nested", "realm": {"roles": ["sre"]}}},
}


def settings(provider, **changes):
    oidc = {"issuer": provider.issuer, "client_id": "confidential", "groups": GROUPS}
    oidc |= {"client_secret_file": str(provider.secret_file), **changes}
    return {"oidc": {key: value for key, value in oidc.items() if value is not None}}


@pytest.fixture(scope="module")
def sso(tmp_path_factory, binaries):
    """Three nodes whose public address is that of the first."""
    directory = tmp_path_factory.mktemp("oidc")
    with (
        closing(Provider(directory, ACCOUNTS)) as provider,
        closing(Cluster(directory, binaries, config=settings(provider) | SLOW_TIMERS)) as cluster,
    ):
        for node in cluster.nodes:
            node.config["console.url"] = cluster.nodes[0].url
        cluster.start()
        provider.start([cluster.nodes[0].url])
        yield cluster


@pytest.fixture
def visit(cleanup):
    return lambda url: cleanup.enter_context(closing(Visitor(url)))


@pytest.fixture
def visitor(sso, visit):
    return visit(sso.nodes[0].url)


def error(url):
    assert url.path == "/ui/sign-in"
    return url.params["error"]


def test_a_person_signs_in_and_the_audit_names_them_as_the_approver(sso, new_page):
    admin, orchestrator = (sso.role(role, tenant="payments") for role in ("admin", "orchestrator"))
    policies = admin.send("GET", "/v1/policies")
    rules = {"rules": [{"scope": "refunds/**", "approval": "per_operation"}]}
    HTTP.put(policies.url, headers=admin.headers | {"If-Match": policies.headers["etag"]}, json=rules)
    run = Api(sso.urls, orchestrator.call("POST", "/v1/runs", {"name": "refund-agent"})["token"])
    claim = {"resource": "refunds/7", "action": "create", "command": {"cents": 4200}}
    operation = run.call("POST", "/v1/operations", claim)
    path = f"/ui/approvals/{operation['approval']}"
    page = new_page()

    # The flow begins on the second node, and the provider redirects to the first.
    page.goto(sso.nodes[1].url + path)
    page.get_by_role("button", name="Sign in with single sign-on").click()
    page.get_by_label("Account").fill("lead")
    page.get_by_role("button", name="Continue").click()
    expect(page).to_have_url(sso.nodes[0].url + path)
    button(page, "Approve").wait_for()
    with page.expect_response("**/approve") as approved:
        approve(page)

    assert approved.value.ok
    records = sso.role("auditor", tenant="payments").items("/v1/audit", operation=operation["id"])
    assert [each["principal"] for each in records if each["stage"] == "approved"] == [
        "approver:lead@example.com"
    ]


@pytest.mark.parametrize(
    ("login", "parameters", "tenant", "principals"),
    [
        ("lead", {}, "payments", ["approver:lead"]),
        ("by-userinfo", {}, "platform", ["admin:by-userinfo", "auditor:by-userinfo"]),
        ("split", {}, "platform", ["admin:split", "auditor:split"]),
        ("several", {}, "payments", ["approver:several", "auditor:several"]),
        ("several", {"tenant": "platform"}, "platform", ["admin:several", "auditor:several"]),
        ("accented", {}, "platform", ["admin:~c3~a9~27x", "auditor:~c3~a9~27x"]),
    ],
)
def test_groups_select_the_tenant_and_roles(visitor, login, parameters, tenant, principals):
    assert visitor.sign_in(login, **parameters).path == "/ui"
    assert visitor.session["tenant"] == tenant
    assert sorted(visitor.session["principals"]) == [f"{each}@example.com" for each in principals]


@pytest.mark.parametrize(
    ("login", "parameters", "code"),
    [
        ("outsider", {}, "no_role"),
        ("ungrouped", {}, "no_role"),
        ("lead", {"tenant": "platform"}, "no_role"),
        ("unverified", {}, "no_name"),
        ("unverified-in-userinfo", {}, "no_name"),
        ("nameless", {}, "no_name"),
        ("unknown", {}, "denied"),
    ],
)
def test_a_rejected_person_gets_no_session(visitor, login, parameters, code):
    assert error(visitor.sign_in(login, **parameters)) == code
    assert visitor.session is None


def test_any_node_serves_the_callback(sso, visitor):
    callback = visitor.authorize("lead").copy_with(port=httpx.URL(sso.nodes[2].url).port)
    assert visitor.visit(callback).path == "/ui"
    assert visitor.get("/v1/summary").is_success


@pytest.mark.parametrize("state", ["wrong", "", None])
def test_a_wrong_state_is_rejected(visitor, state):
    callback = visitor.authorize("lead").copy_remove_param("state")
    if state is not None:
        callback = callback.copy_add_param("state", state)
    assert error(visitor.visit(callback)) == "invalid_response"
    assert visitor.session is None


def test_a_callback_works_only_in_the_browser_that_began_the_flow(visitor, visit):
    second = visit(visitor.console)
    callback = visitor.authorize("lead")
    assert error(second.visit(callback)) == "invalid_response"
    # With its own valid state, only the PKCE verifier differs.
    swapped = second.authorize("outsider").copy_set_param("code", callback.params["code"])
    assert error(second.visit(swapped)) == "invalid_response"
    assert second.session is None


def test_a_replayed_callback_is_rejected(visitor, visit):
    callback, copy = visitor.authorize("lead"), visit(visitor.console)
    copy.http.cookies = httpx.Cookies(visitor.http.cookies)
    assert visitor.visit(callback).path == "/ui"
    assert error(copy.visit(callback)) == "invalid_response"
    assert copy.session is None


def test_next_keeps_its_query(visitor):
    page = "/ui/leases?prefix=orders%2F&q=a%20b"
    assert visitor.sign_in("lead", next=page) == visitor.console + page


@pytest.mark.parametrize(
    "target",
    [
        "https://elsewhere.example/ui",
        "//elsewhere.example/ui",
        "/\\elsewhere.example",
        "/uix",
        "/ui/../metrics",
        "/ui/%2e%2e/metrics",
        "/ui/..\\metrics",
        "/ui\r\nX-Injected: 1",
    ],
)
def test_next_cannot_leave_the_console(visitor, target):
    assert visitor.sign_in("lead", next=target) == f"{visitor.console}/ui"


def test_revoking_a_token_of_the_person_ends_the_session(sso, visitor):
    visitor.sign_in("leaver")
    admin = sso.role("admin", tenant="platform")
    [token] = (
        each for each in admin.items("/v1/tokens") if each["principal"] == "auditor:leaver@example.com"
    )
    assert visitor.get("/v1/summary").is_success
    admin.call("DELETE", f"/v1/tokens/{token['id']}")
    assert visitor.get("/v1/summary").status_code == 401


@pytest.mark.matrix
def test_a_public_client_with_other_claims_recovers_from_provider_outages(
    make_cluster, visit, cleanup, tmp_path
):
    provider = cleanup.enter_context(closing(Provider(tmp_path, ACCOUNTS)))
    changes = {"name_claim": "nickname", "groups_claim": "realm.roles"}
    cluster = make_cluster(
        1, config=settings(provider, client_id="public", client_secret_file=None, **changes)
    )
    [url] = cluster.urls
    assert ConsoleClient(url).send("GET", "/ui/auth/config").json() == {"oidc": True}
    assert error(visit(url).visit(f"{url}/ui/auth/oidc")) == "provider_unavailable"
    ConsoleClient(url).sign_in(cluster.role("admin").token)

    # Each start has a new signing key.
    for _ in range(2):
        provider.start([url])
        signed_in, interrupted = visit(url), visit(url)
        signed_in.sign_in("nested")
        assert sorted(signed_in.session["principals"]) == ["admin:nested", "auditor:nested"]
        callback = interrupted.authorize("nested")
        provider.close()
        assert error(interrupted.visit(callback)) == "provider_unavailable"
        assert signed_in.get("/v1/summary").is_success


def test_without_a_provider_only_tokens_are_offered(make_cluster):
    console = ConsoleClient(make_cluster(1).urls[0])
    assert console.send("GET", "/ui/auth/config").json() == {"oidc": False}
    for path in ("/ui/auth/oidc", f"{CALLBACK}?code=a&state=b"):
        assert console.send("GET", path).status_code in (303, 404)
