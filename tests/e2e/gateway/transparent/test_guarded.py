"""An upstream that embeds the guard accepts the grant of an automatic lease."""

import pytest

from approvals.rules.tenant import Run
from harness.api import HTTP
from harness.gateway import DROP, Reply

from ..http_support import is_replay, result
from .support import STALE

PATH = "/v1/notification-policies/a"
FIRST, SECOND = {"If-Match": '"1"'}, {"If-Match": '"2"'}


@pytest.fixture
def service(make_service, cluster, tenant):
    return make_service(
        "notification-policy", cluster, "--tenant", tenant.name, "--token", tenant.target.token
    )


@pytest.fixture
def connect(make_gateway):
    def start(url):
        config = f'[upstreams.api]\nmode = "transparent"\nurl = "{url}"\nguarded = true\n'
        for method, action in (("GET", "read"), ("PUT", "update")):
            config += f"""
                [[upstreams.api.routes]]
                method = "{method}"
                path = "/v1/notification-policies/{{id}}"
                resource = "notification-policy/{{id}}"
                action = "{action}"
            """
        return make_gateway(config)

    return start


@pytest.fixture(autouse=True)
def existing_policy(service, tenant):
    run = Run(tenant).acquire("notification-policy/a")
    policy = {"destinations": [], "severity": "low"}
    service.write("PUT", PATH, run.lease["grant"], policy, {"If-None-Match": "*"}).raise_for_status()
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")


def put(gateway, run, severity, headers):
    return gateway.request(
        run.api, "PUT", f"/api{PATH}", {"destinations": [], "severity": severity}, "", headers
    )


def test_runs_without_leases_or_keys_write_in_turn(connect, service, tenant):
    gateway, first, second = connect(service.url), Run(tenant), Run(tenant)
    assert gateway.request(first.api, "GET", f"/api{PATH}").headers["etag"] == '"1"'
    assert result(put(gateway, second, "high", FIRST)) == 200
    assert result(put(gateway, first, "low", {})) == STALE
    # The guard decides on a version that the client chose.
    assert result(put(gateway, first, "low", FIRST)) == 412
    assert result(put(gateway, first, "low", SECOND)) == 200
    assert service.get(PATH).headers["etag"] == '"3"'


@pytest.mark.matrix
def test_the_guard_deduplicates_a_resend_so_the_next_write_need_not_wait(connect, service, tenant, upstream):
    replays = []

    def lose_first_response(request):
        response = HTTP.put(service.url + request.path, headers=request.headers, content=request.body)
        replays.append(is_replay(response))
        return DROP if len(replays) == 1 else Reply(response.status_code, response.json())

    gateway, upstream.default = connect(upstream.url), lose_first_response
    assert put(gateway, Run(tenant), "high", FIRST).is_success
    assert result(put(gateway, Run(tenant), "low", SECOND)) == 200
    assert (replays, service.get(PATH).headers["etag"]) == ([False, True, False], '"3"')
