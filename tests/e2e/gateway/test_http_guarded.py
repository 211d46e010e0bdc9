"""An upstream that embeds the guard receives the grant and the approval."""

import pytest

from approvals.rules.tenant import Run
from harness.api import HTTP
from harness.gateway import DROP, Reply

from .http_support import APPROVAL, Agent, is_replay, result

PATH = "/v1/notification-policies/a"
POLICY = {"destinations": [], "severity": "low"}


@pytest.fixture
def service(make_service, cluster, tenant):
    return make_service(
        "notification-policy", cluster, "--tenant", tenant.name, "--token", tenant.target.token
    )


@pytest.fixture
def connect(make_gateway, tenant):
    def start(url, options=""):
        config = f'[upstreams.api]\nmode = "explicit"\nurl = "{url}"\nguarded = true\n{options}'
        for method, action in (("GET", "read"), ("PUT", "update"), ("DELETE", "delete")):
            config += f"""
                [[upstreams.api.routes]]
                method = "{method}"
                path = "/v1/notification-policies/{{id}}"
                resource = "notification-policy/{{id}}"
                action = "{action}"
            """
        return Agent(tenant, make_gateway(config), Run(tenant).acquire("notification-policy/a"))

    return start


@pytest.fixture(autouse=True)
def existing_policy(service, tenant):
    grant = Run(tenant).acquire("notification-policy/a").lease["grant"]
    service.write("PUT", PATH, grant, POLICY, {"If-None-Match": "*"}).raise_for_status()


def update(agent, key, etag='"1"'):
    return agent.update(key, etag, f"/api{PATH}", POLICY | {"severity": "high"})


def test_the_guard_checks_the_grant_and_its_own_version(connect, service):
    agent = connect(service.url)
    etag = agent.read(f"/api{PATH}").headers["etag"]
    assert [result(update(agent, key, etag)) for key in "aab"] == [200, 200, 412]
    assert service.get(PATH).headers["etag"] == '"2"'


@pytest.mark.parametrize(("options", "policy"), [("", "per_operation"), (APPROVAL, "none")])
def test_the_guard_accepts_the_approval(connect, service, tenant, options, policy):
    tenant.set_rules({"scope": "notification-policy/**", "approval": policy})
    agent = connect(service.url, options)
    for write in (
        lambda: update(agent, "a"),
        lambda: agent.send("DELETE", f"/api{PATH}", key="b", headers={"If-Match": '"2"'}),
    ):
        agent.approve(write())
        response = write()
        assert response.is_success, response.text
    assert service.get(PATH).status_code == 404


@pytest.mark.matrix
def test_an_approved_write_is_resent_after_a_lost_response(connect, service, tenant, upstream):
    applied = []

    def lose_first_response(request):
        response = HTTP.put(service.url + request.path, headers=request.headers, content=request.body)
        if "ringfence-preview" not in request.headers:
            applied.append((response.status_code, is_replay(response)))
            if len(applied) == 1:
                return DROP
        return Reply(response.status_code, response.json())

    tenant.set_rules({"scope": "notification-policy/**", "approval": "per_operation"})
    agent, upstream.default = connect(upstream.url), lose_first_response
    agent.approve(update(agent, "k"))
    assert result(update(agent, "k")) == 200
    assert applied == [(200, False), (200, True)]
    assert service.get(PATH).headers["etag"] == '"2"'
