"""The MCP tools that act through a gateway. Every test also checks that no message contains a credential."""

import base64
import json
import re
import time
from contextlib import closing

import pytest

from approvals.rules.tenant import Run
from harness import holds_for, wait_until
from harness.gateway import DROP, Reply
from leases.holders.mcp_host import McpHost

from .http_support import masked
from .real.sshd import Sshd

SECRET = "canary-5d1c9e7b40"
TOOLS = {"http_request", "ssh_exec", "list_routes"}
READ = {"method": "GET", "path": "/tracker/tickets/ops"}
ROUTES = """
[[upstreams.tracker.routes]]
method = "GET"
path = "/tickets/{project}"
resource = "tickets/{project}"
query = ["page"]

[[upstreams.tracker.routes]]
method = "POST"
path = "/tickets/{project}"
resource = "tickets/{project}"
action = "create"

[[upstreams.tracker.routes]]
method = "PATCH"
path = "/tickets/{project}"
resource = "tickets/{project}"
action = "bill"
business_key = "{/invoice}"

[[upstreams.tracker.routes]]
method = "PUT"
path = "/tickets/{project}"
resource = "tickets/{project}"
action = "update"
idempotency = { header = "Idempotency-Key", retention_ms = 3600000 }

[[upstreams.tracker.routes]]
method = "DELETE"
path = "/users/{name}"
resource = "users/{name}"
action = "delete"
"""


def ticket(slot="step-1/open", **changes):
    return {**READ, "method": "POST", "slot": slot, "body": {"title": "Disk full"}, **changes}


class Host(McpHost):
    def http(self, arguments, expected):
        return self.expect("http_request", arguments, expected)

    def ssh(self, slot, expected, **arguments):
        return self.expect("ssh_exec", {"host": "web", "slot": slot, **arguments}, expected)

    def expect(self, tool, arguments, expected):
        request = self.begin(tool, **arguments)
        result = self.result(request)
        assert result["outcome"] == expected and result["next"], result
        assert self.response(request)["result"]["isError"] == (expected in ("denied", "failed"))
        return result

    def restart(self, env):
        self.kill()
        self.start(env)

    def close(self):
        self.kill()
        transcript = json.dumps([self._responses, self.notifications])
        assert SECRET not in transcript
        assert not re.search(r"eyJ[\w-]+\.[\w-]+\.", transcript)


def environment(tenant, run, gateway):
    return tenant.cluster.cli_env(run.api.token) | {"RINGFENCE_GATEWAY_URL": gateway.url}


def leases(tenant, state="held"):
    return tenant.admin.call("GET", f"/v1/leases?state={state}")["items"]


def operation(tenant):
    [only] = tenant.approver.call("GET", "/v1/operations")["items"]
    return only


@pytest.fixture
def gateway(make_gateway, upstream):
    config = f"""
        [upstreams.tracker]
        url = "{upstream.url}"
        auth = {{ type = "bearer", secret_file = "token" }}
        {ROUTES}"""
    return make_gateway(config, {"token": SECRET})


@pytest.fixture
def run(tenant):
    return Run(tenant, allow=["tickets/ops", "hosts/web/**"])


@pytest.fixture
def mcp(binaries, tenant, run, gateway, tmp_path):
    with closing(Host(binaries, environment(tenant, run, gateway), tmp_path / "notebook")) as host:
        yield host


def test_tools_are_offered_only_with_a_gateway(mcp, cluster, run):
    def tools():
        return {tool["name"] for tool in mcp.response(mcp.request("tools/list"))["result"]["tools"]}

    with_gateway = tools()
    mcp.restart(cluster.cli_env(run.api.token))
    assert with_gateway - tools() == TOOLS


def test_routes_outside_the_allow_list_are_not_listed(mcp):
    routes = [(route["method"], route["path"]) for route in mcp.call("list_routes")["routes"]]
    assert routes == [(method, "/tracker/tickets/{project}") for method in ("GET", "POST", "PATCH", "PUT")]


def test_write_takes_and_releases_a_lease_and_is_replayed(mcp, tenant, upstream):
    first, again = mcp.http(ticket(), "created"), mcp.http(ticket(), "replayed")
    for result in (first, again):
        assert (result["status"], result["body"]) == (201, {"number": 1})
        assert result["operation"] == operation(tenant)["id"]
    assert [write.json() for write in upstream.writes] == [{"title": "Disk full"}]
    assert leases(tenant) == []
    assert mcp.http(ticket("step-2/open"), "created")["body"] == {"number": 2}


def test_existing_lease_is_used_and_kept(mcp, tenant, run, upstream):
    lease = run.api.acquire("tickets/ops")
    mcp.http(ticket(), "created")
    assert upstream.writes[0].headers["ringfence-fence"] == str(lease["fence"])
    assert [held["id"] for held in leases(tenant)] == [lease["id"]]


def test_write_waits_for_another_holder(mcp, tenant, upstream):
    other = Run(tenant).api
    lease = other.acquire("tickets/ops")
    call = mcp.begin("http_request", **ticket())
    wait_until("the call waits", lambda: leases(tenant, "waiting"))
    assert upstream.requests == []
    other.call("DELETE", f"/v1/leases/{lease['id']}")
    assert mcp.result(call)["outcome"] == "created"


def test_cancelled_call_leaves_the_queue(mcp, tenant, upstream):
    other = Run(tenant).api
    lease = other.acquire("tickets/ops")
    call = mcp.begin("http_request", **ticket())
    wait_until("the call waits", lambda: leases(tenant, "waiting"))
    mcp.cancel(call)
    wait_until("the queue is empty", lambda: not leases(tenant, "waiting"))
    other.call("DELETE", f"/v1/leases/{lease['id']}")
    holds_for("nothing is sent", lambda: not upstream.requests, 0.3)


def test_lease_that_stays_taken_is_in_progress(mcp, tenant, upstream):
    Run(tenant).api.acquire("tickets/ops")
    mcp.http(ticket(), "in_progress")
    assert upstream.requests == []


def test_lease_satisfies_a_strict_policy(mcp, tenant):
    tenant.set_rules({"scope": "tickets/**", "require": ["max_hold_ms", "stall_ms"], "max_ttl_ms": 5000})
    mcp.http(ticket(), "created")


def test_concurrent_calls_write_once_per_slot(mcp, upstream):
    calls = [mcp.begin("http_request", **ticket(f"step-{number % 2}/open")) for number in range(6)]
    assert sorted(mcp.result(call)["outcome"] for call in calls) == 2 * ["created"] + 4 * ["replayed"]
    assert len(upstream.writes) == 2


def test_slot_is_replayed_after_a_restart_under_a_new_run(mcp, tenant, gateway, upstream):
    first = mcp.http(ticket(), "created")
    mcp.restart(environment(tenant, Run(tenant), gateway))
    assert mcp.http(ticket(), "replayed")["operation"] == first["operation"]
    assert len(upstream.writes) == 1


def test_slot_is_replayed_after_a_crash_during_the_write(mcp, tenant, run, gateway, upstream):
    response = upstream.hold(201, {"id": 7})
    mcp.begin("http_request", **ticket())
    upstream.wait_for(1)
    mcp.restart(environment(tenant, run, gateway))
    response.set()
    wait_until("the write is reported", lambda: operation(tenant)["state"] == "succeeded")
    assert mcp.http(ticket(), "replayed")["body"] == {"id": 7}
    assert len(upstream.writes) == 1


def test_changed_request_in_the_same_slot_is_denied(mcp, upstream):
    mcp.http(ticket(), "created")
    assert mcp.http(ticket(body={"title": "Other"}), "denied")["error"] == "fingerprint_conflict"
    assert len(upstream.writes) == 1


def test_second_write_from_one_read_is_denied(mcp, upstream):
    etag = mcp.http(READ, "read")["etag"]
    mcp.http(ticket(if_match=etag.strip('"')), "created")
    assert mcp.http(ticket("step-2/open", if_match=etag), "denied")["error"] == "stale_version"
    assert len(upstream.writes) == 1


def test_returned_link_can_be_followed(mcp, upstream):
    upstream.script(Reply(headers={"Link": f'<{upstream.url}/tickets/ops?page=2>; rel="next"'}))
    link = re.match("<(.+)>", mcp.http(READ, "read")["link"])[1]
    mcp.http(READ | {"path": link}, "read")
    assert upstream.requests[1].path == "/tickets/ops?page=2"


def test_text_binary_and_oversized_bodies(mcp, upstream):
    upstream.script(Reply(body=b"text"), Reply(body=b"\xff"), Reply(body=b"x" * (2 << 20)))
    as_text = ticket(body='{"a":  1}', headers={"Content-Type": "text/plain"})
    assert mcp.http(as_text, "created")["body"] == "text"
    assert upstream.writes[0].body == b'{"a":  1}'
    assert base64.b64decode(mcp.http(READ, "read")["body"]["base64"]) == b"\xff"
    oversized = mcp.http(READ, "failed")
    assert "body" not in oversized and "1 MiB" in oversized["reason"]


def test_write_is_sent_only_after_approval(mcp, tenant, upstream):
    tenant.set_rules({"scope": "tickets/**", "approval": "per_operation"})
    for _ in range(2):
        assert mcp.http(ticket(), "approval_pending")["operation"] == operation(tenant)["id"]
    assert upstream.requests == leases(tenant) == []
    tenant.approve(operation(tenant))
    mcp.http(ticket(), "created")


def test_denial_has_the_approvers_reason(mcp, tenant, upstream):
    tenant.set_rules({"scope": "tickets/**", "approval": "per_operation"})
    mcp.http(ticket(), "approval_pending")
    tenant.approver.call(
        "POST", f"/v1/approvals/{operation(tenant)['approval']}/deny", {"reason": "not today"}
    )
    assert "not today" in mcp.http(ticket(), "denied")["reason"]
    assert upstream.requests == []


def test_held_run_is_pending_until_admitted(mcp, tenant, gateway):
    tenant.set_rules({"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"})
    mcp.restart(environment(tenant, Run(tenant), gateway))
    mcp.expect("list_routes", {}, "approval_pending")
    mcp.http(ticket(), "approval_pending")
    tenant.approve(operation(tenant))
    mcp.http(ticket(), "created")


def test_freeze_denies_with_its_reason(mcp, cluster, tenant):
    cluster.cli("gateway", "freeze", "--reason", "incident 42", token=tenant.admin.token)
    for arguments in (READ, ticket()):
        assert "incident 42" in mcp.http(arguments, "denied")["reason"]
    cluster.cli("gateway", "unfreeze", token=tenant.admin.token)
    mcp.http(ticket(), "created")


def test_invalid_calls_are_denied_and_not_sent(mcp, upstream):
    for arguments, reason in [
        (ticket(slot=None), "`slot`"),
        (ticket(path="/tracker/unknown"), "route"),
        (ticket(path=f"{upstream.url}/tickets/ops"), "route"),
        (ticket(path="/tracker/tickets/hr"), "tickets/hr"),
        (ticket(method="NOT A METHOD"), "method"),
    ]:
        assert reason in mcp.http(arguments, "denied")["reason"]
    assert upstream.requests == []


def test_upstream_rejection_is_final_but_a_rate_limit_is_not(mcp, upstream):
    upstream.script(Reply(429), Reply(422, {"message": "no title"}))
    assert mcp.http(ticket(), "in_progress")["status"] == 429
    for _ in range(2):
        assert mcp.http(ticket(), "failed")["body"] == {"message": "no title"}
    assert len(upstream.writes) == 2


@pytest.mark.parametrize("reply", [DROP, Reply(502)], ids=["dropped", "502"])
def test_unknown_write_blocks_until_it_is_resolved(mcp, tenant, upstream, reply):
    upstream.script(reply)
    for _ in range(2):
        unknown = mcp.http(ticket(), "unknown")["operation"]
    mcp.http(ticket("step-2/open"), "in_progress")
    mcp.http(READ, "in_progress")
    resolution = {"state": "succeeded", "evidence": "the ticket exists"}
    tenant.approver.call("POST", f"/v1/operations/{unknown}/resolve", resolution)
    mcp.http(ticket(), "replayed")
    assert len(upstream.requests) == 1
    mcp.http(ticket("step-2/open"), "created")


def test_write_of_a_killed_gateway_is_resent_under_a_new_lease(mcp, tenant, run, gateway, upstream):
    upstream.hold()
    call = mcp.begin("http_request", **ticket(method="PUT"))
    upstream.wait_for(1)
    gateway.kill()
    assert mcp.result(call)["outcome"] == "unknown"
    mcp.restart(environment(tenant, run, gateway.start()))
    mcp.http(ticket(method="PUT"), "created")
    assert [write.headers["idempotency-key"] for write in upstream.writes] == 2 * [operation(tenant)["id"]]


def test_echoed_secret_is_masked(mcp, upstream):
    upstream.default = lambda request: Reply(200, dict(request.headers), {"Location": f"/{SECRET}"})
    for arguments, expected in [(READ, "read"), (ticket(), "created"), (ticket(), "replayed")]:
        result = mcp.http(arguments, expected)
        assert (result["body"]["authorization"], result.get("masked")) == (f"Bearer {masked(SECRET)}", True)
    assert upstream.writes[0].headers["authorization"] == f"Bearer {SECRET}"
    assert mcp.http(ticket("step-2/copy", body=result["body"]), "denied")["error"] == "invalid_field"


def test_read_fails_unless_the_upstream_returns_content_or_its_absence(mcp, upstream):
    failed = dict.fromkeys((500, 503, 302, 400, 401, 403, 429), "failed")
    for status, expected in (failed | dict.fromkeys((200, 204, 304, 404), "read")).items():
        body = b"" if status in (204, 304) else b"explanation"
        upstream.script(Reply(status, body))
        result = mcp.http(READ, expected)
        assert (result["status"], result["body"]) == (status, body.decode())


@pytest.mark.parametrize("pause_s", [0, 0.6], ids=["held back", "streamed"])
def test_read_with_an_incomplete_body_fails(mcp, upstream, pause_s):
    def interrupted():
        yield b"part"
        time.sleep(pause_s)

    upstream.script(Reply(chunks=interrupted(), truncated=True))
    assert "body" not in mcp.http(READ, "failed")


def test_json_with_long_numbers_is_returned_as_text(mcp, upstream):
    for text in ('{"id": 123456789012345678901}', "[9007199254740993]", "[0.12345678901234567890123]"):
        upstream.default = Reply(200, text.encode(), {"Content-Type": "application/json"})
        assert mcp.http(READ, "read")["body"] == text
        assert mcp.http(ticket(f"step-{len(text)}/open"), "created")["body"] == text
    exact = {"id": 9007199254740991, "price": 10.1, "text": "123456789012345678901"}
    upstream.script(Reply(200, exact))
    assert mcp.http(READ, "read")["body"] == exact


def test_long_number_in_a_body_must_be_passed_as_text(mcp, upstream):
    body = {"ids": [123456789012345678901]}
    assert "string" in mcp.rejection("http_request", **ticket(body=body))
    assert upstream.requests == []
    mcp.http(ticket(body=json.dumps(body)), "created")
    assert upstream.writes[0].json() == body


def test_dropped_headers_are_reported(mcp):
    headers = {"X-Zone": "eu", "X-Client": "7"}
    for arguments, expected in [(READ, "read"), (ticket(), "created")]:
        dropped = mcp.http(arguments | {"headers": headers}, expected).get("dropped_headers")
        assert re.findall(r"[\w-]+", str(dropped)) == ["x-client", "x-zone"]
    assert not mcp.http(READ, "read").keys() & {"dropped_headers", "masked", "request_differs"}
    assert "`headers`" in mcp.http(READ | {"headers": {"Sudo": "root"}}, "denied")["reason"]


def test_known_business_key_with_another_request_is_reported(mcp, upstream):
    def bill(slot, amount, expected):
        return mcp.http(ticket(slot, method="PATCH", body={"invoice": 7, "amount": amount}), expected)

    bill("step-1/bill", 1, "created")
    same, other = bill("step-2/bill", 1, "replayed"), bill("step-3/bill", 999, "replayed")
    assert (same.get("request_differs"), other.get("request_differs")) == (None, True)
    assert "differ" in other["next"] and "differ" not in same["next"]
    assert len(upstream.writes) == 1


def test_unconfirmed_response_reaches_the_model(mcp, gateway, upstream):
    upstream.script(Reply(202, {"job": "export-7"}, {"Location": "/tickets/ops?page=7"}))
    for _ in range(2):
        result = mcp.http(ticket(), "unknown")
        assert result.get("location") == f"{gateway.url}/tracker/tickets/ops?page=7"
        assert "export-7" in json.dumps(result)


class TestGuarded:
    @pytest.fixture
    def gateway(self, make_gateway, upstream):
        return make_gateway(f'[upstreams.tracker]\nurl = "{upstream.url}"\nguarded = true\n{ROUTES}')

    def test_grant_goes_to_the_upstream_and_not_to_the_model(self, mcp, upstream):
        upstream.default = lambda request: Reply(201, dict(request.headers))
        result = mcp.http(ticket(), "created")
        assert upstream.writes[0].headers["ringfence-grant"] not in json.dumps(result)


class TestSsh:
    @pytest.fixture
    def sshd(self, tmp_path):
        with closing(Sshd(tmp_path / "sshd")) as server:
            yield server.start()

    @pytest.fixture
    def gateway(self, make_gateway, sshd):
        config = f"""
            [upstreams.web]
            url = "ssh://agent@127.0.0.1:{sshd.port}"
            auth = {{ type = "ssh_key", secret_file = "key" }}
            host_key = "{sshd.host_keys[0].public}"
            free_form.resource = "hosts/web"

            [upstreams.web.commands.note]
            argv = ["sh", "-c", 'echo "$1" | tee -a notes', "note", "{{text}}"]
            params.text = "string"
            resource = "hosts/web/notes"
        """
        return make_gateway(config, {"key": sshd.client_key.private})

    def test_named_command_runs_once(self, mcp, sshd):
        routes = {route["path"]: route["params"] for route in mcp.call("list_routes")["routes"]}
        assert routes == {"/web/commands/note": {"text": "string"}, "/web/exec": {"command": "string"}}
        for expected in ("created", "replayed"):
            result = mcp.ssh("step-1/note", expected, name="note", arguments={"text": "a; $HOME"})
            assert result["body"] == {"exit_status": 0, "stdout": "a; $HOME\n", "stderr": ""}
        assert (sshd.home / "notes").read_text() == "a; $HOME\n"

    def test_free_form_outcomes(self, mcp, tenant):
        assert "RINGFENCE_FENCE=" in mcp.ssh("step-1/env", "created", command="env")["body"]["stdout"]
        assert mcp.ssh("step-2/fail", "failed", command="exit 3")["body"]["exit_status"] == 3
        mcp.ssh("step-3/crash", "unknown", command="kill -KILL $$")
        assert leases(tenant) == []

    def test_invalid_calls_are_denied(self, mcp, sshd):
        for arguments in ({}, {"name": "note"}, {"name": "other"}, {"name": "note", "command": "touch x"}):
            assert mcp.ssh("step-1/note", "denied", **arguments)["reason"]
        assert not any(sshd.home.iterdir())
