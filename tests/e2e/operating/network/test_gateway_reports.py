"""`GET /v1/gateways`: each replica's upstreams and recent rejections."""

import json
from contextlib import closing

import pytest

from approvals.rules.tenant import Run, Tenant, outcome
from gateway.http_support import APPROVAL, PENDING, SECRET, TICKET, TICKETS, result, tracker_config
from gateway.real.sshd import KeyPair
from gateway.tools.hosts import OK, RawHost, code
from gateway.tools.support import Mock
from harness import Api, reserve_port, wait_until
from harness.cluster import SLOW_TIMERS
from harness.gateway import Reply

MISSING = "/tracker/missing"
NO_ROUTE = (404, "not_found")


def replicas(reader):
    return reader.call("GET", "/v1/gateways")["items"]


def rejections(tenant, request, total=1):
    """Wait until the only replica lists a request, with at least `total` rejections, and return them all."""

    def reported():
        found = [each for replica in replicas(tenant.auditor) for each in replica.get("rejections", [])]
        is_listed = any(each["request"] == request for each in found)
        return is_listed and sum(each["count"] for each in found) >= total and found

    # Well below the interval of the regular reports.
    return wait_until(f"{request} is reported", reported, 8)


def summary(found):
    return [(each["request"], each["error"], each["count"]) for each in found]


def test_rejections_are_listed_newest_first_and_counted(make_agent, upstream, tenant):
    agent = make_agent()
    unleased = agent.other(None)
    assert [result(agent.read(f"{MISSING}?token=canary-{n}")) for n in range(3)] == [NO_ROUTE] * 3
    assert result(unleased.read(MISSING)) == NO_ROUTE
    assert result(agent.read(headers={"Sudo": "canary-header"})) == (400, "invalid_field")
    assert sorted(summary(rejections(tenant, f"GET {TICKET}", 5))) == [
        (f"GET {MISSING}", "not_found", 1),
        (f"GET {MISSING}", "not_found", 3),
        (f"GET {TICKET}", "invalid_field", 1),
    ]
    refused = unleased.create(body={"title": "canary-body"})

    found = rejections(tenant, f"POST {TICKETS}")
    assert (found[0]["run"], summary(found)[0]) == (unleased.run.id, (f"POST {TICKETS}", "out_of_scope", 1))
    assert [each["run"] for each in found if each["count"] == 3] == [agent.run.id]
    assert {each["upstream"] for each in found} == {"tracker"}
    assert found[0]["detail"] == refused.json()["detail"]
    assert [each["at"] for each in found] == sorted((each["at"] for each in found), reverse=True)
    assert [each.get("rejections", []) for each in replicas(tenant.admin)] == [[]]
    shown = json.dumps(replicas(tenant.auditor))
    private = ("canary", SECRET, agent.run.api.token, unleased.run.api.token, agent.gateway.api.token)
    assert [text for text in private if text in shown] == []
    assert upstream.requests == []


def test_only_the_tenants_auditors_and_admins_read_and_only_its_gateways_report(make_agent, tenant, cluster):
    agent, other = make_agent(), Tenant(cluster)
    [replica] = wait_until("the replica reports", lambda: replicas(tenant.auditor), 8)
    assert replicas(other.auditor) == []
    readers = [tenant.approver, tenant.orchestrator, tenant.target, cluster.operator]
    for reader in (*readers, agent.run.api, agent.gateway.api):
        statuses = (reader.send("GET", path).status_code for path in ("/v1/gateways", "/v1/audit"))
        assert len(set(statuses)) == 1
    assert outcome(agent.run.api.send("GET", "/v1/gateways")) == (403, "forbidden")
    assert Api(cluster.urls, "invalid").send("GET", "/v1/gateways").status_code == 401
    for writer in (*readers, tenant.auditor, agent.run.api):
        assert outcome(writer.send("POST", "/v1/gateways", replica)) == (403, "forbidden")


@pytest.mark.matrix
def test_other_responses_are_not_rejections(make_agent, upstream, tenant, cluster):
    agent = make_agent(APPROVAL)
    upstream.script(Reply(404))
    assert [result(agent.read()), result(agent.read()), result(agent.create())] == [404, 200, PENDING]
    revoked, foreign = agent.other(), Run(Tenant(cluster)).api
    revoked.revoke()
    token = agent.run.api.token
    forged = token[:-8] + token[-8:].swapcase()[::-1]
    for caller in (
        Api(cluster.urls, "invalid"),
        Api(cluster.urls, forged),
        revoked.run.api,
        foreign,
        tenant.admin,
    ):
        for path in (TICKET, f"{MISSING}/by-a-stranger"):
            assert not agent.gateway.request(caller, "GET", path).is_success
    assert agent.gateway.get(TICKET).status_code == 401
    agent.read(MISSING)
    found = [each for each in rejections(tenant, f"GET {MISSING}") if each["run"] != revoked.run.id]
    assert summary(found) == [(f"GET {MISSING}", "not_found", 1)]


def test_a_rejected_query_is_not_quoted(make_agent, tenant):
    agent = make_agent()
    assert result(agent.read(f"{TICKET}?access_token=canary")) == (400, "invalid_field")
    assert "canary" not in json.dumps(rejections(tenant, f"GET {TICKET}"))


@pytest.mark.matrix
def test_an_unreachable_upstream_is_a_rejection(make_agent, tenant):
    response = make_agent(url=f"http://127.0.0.1:{reserve_port()}").create()
    [found] = rejections(tenant, f"POST {TICKETS}")
    assert (found["error"], found["detail"]) == ("busy", response.json()["detail"])


@pytest.mark.matrix
def test_the_newest_50_are_kept_however_long_they_are(make_agent, tenant):
    agent = make_agent()
    agent.read(MISSING)
    rejections(tenant, f"GET {MISSING}")
    for n in range(50):
        assert result(agent.read(f"{MISSING}/{n}/{'x' * 7000}")) == NO_ROUTE

    def requests():
        return [each["request"] for each in replicas(tenant.auditor)[0]["rejections"]]

    wait_until("the oldest is dropped", lambda: f"GET {MISSING}" not in requests(), 8)
    assert sorted(int(request.split("/")[3]) for request in requests()) == list(range(50))


def test_a_rejected_tool_call_is_listed(make_gateway, tenant, tmp_path, cleanup):
    server = cleanup.enter_context(closing(Mock(tmp_path / "mock", "json modern")))
    gateway, run = make_gateway(server.table()), Run(tenant, allow=["notes/mine/**"])
    host = RawHost(f"{gateway.url}/notes/mcp", run.api.token).initialized()
    assert code(host.call("write", path="mine/a")) == OK
    assert code(host.call("unlisted", path="mine/a")) != OK
    assert code(host.call("write", path="theirs", text="canary")) == "outside_allowance"
    found = rejections(tenant, "write", 2)
    assert [(each["upstream"], each["request"], each["run"]) for each in found] == [
        ("notes", tool, run.id) for tool in ("write", "unlisted")
    ]
    assert found[0]["error"] == "outside_allowance" and "canary" not in json.dumps(found)


@pytest.mark.matrix
def test_upstreams_are_described_and_follow_a_reload(
    make_agent, upstream, tenant, tmp_path, cleanup, binaries
):
    agent = make_agent(APPROVAL)
    [before] = wait_until("the replica reports", lambda: replicas(tenant.auditor), 8)
    tracker = {"name": "tracker", "protocol": "http", "mode": "explicit", "approval": "writes", "routes": 5}
    assert before["upstreams"] == [tracker] and before["version"] in binaries.cli("--version").stdout

    server = cleanup.enter_context(closing(Mock(tmp_path / "mock", "json modern")))
    agent.gateway.write_file("web.key", KeyPair().private)
    agent.gateway.configure(f"""{tracker_config(upstream.url, APPROVAL)}
        [upstreams.state]
        url = "{upstream.url}/state"
        preset = "terraform"
        [upstreams.web]
        mode = "explicit"
        url = "ssh://agent@127.0.0.1:{reserve_port()}"
        auth = {{ type = "ssh_key", secret_file = "web.key" }}
        host_key = "{KeyPair().public}"
        approval = "every_call"
        free_form.resource = "hosts/web"
        {server.table()}""")
    wait_until("the reload is reported", lambda: len(replicas(tenant.auditor)[0]["upstreams"]) == 4, 8)
    [after] = replicas(tenant.auditor)
    found = {each["name"]: each for each in after["upstreams"]}
    assert (after["id"], found["tracker"]) == (before["id"], tracker)
    assert {"preset": "terraform", "mode": "transparent", "approval": "policy"}.items() <= found[
        "state"
    ].items()
    assert {"protocol": "ssh", "approval": "every_call", "routes": 1}.items() <= found["web"].items()
    assert {"protocol": "mcp", "routes": 3}.items() <= found["notes"].items()


@pytest.mark.long
def test_every_node_lists_all_replicas_until_one_falls_silent(make_cluster, make_agent):
    cluster = make_cluster(config=SLOW_TIMERS)
    tenant = Tenant(cluster)
    agents = [make_agent(tenant=tenant, env={"RINGFENCE_URL": node.url}) for node in cluster.followers()]
    for n, agent in enumerate(agents):
        agent.read(f"{MISSING}/{n}")

    def requests(url):
        listed = replicas(tenant.auditor.at(url))
        return sorted([each["request"] for each in replica.get("rejections", [])] for replica in listed)

    expected = [[f"GET {MISSING}/{n}"] for n in range(2)]
    wait_until("all nodes list both", lambda: all(requests(url) == expected for url in cluster.urls), 8)
    assert len({replica["id"] for replica in replicas(tenant.auditor)}) == 2

    cluster.leader().kill()
    agents[1].gateway.kill()
    wait_until(
        "the report survives the leader",
        lambda: all(expected[0] in requests(url) for url in cluster.urls),
        30,
    )
    wait_until("one is dropped", lambda: all(requests(url) == expected[:1] for url in cluster.urls), 90)
