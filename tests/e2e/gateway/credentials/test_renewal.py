"""The gateway renews a credential with its program. The tests step the gateway's clock to age one."""

import pytest

from harness import wait_until
from harness.gateway import Reply
from operating.maintenance.clock import Clock
from operating.maintenance.doctor import Doctor

from ..http_support import BEARER, masked, result
from ..presets.conftest import launch as launch
from ..presets.exec_support import is_alive, output
from ..presets.seaweedfs import aws_program
from ..transparent.support import STALE, Site, api_config
from .plugin import CONVENTIONS, LIFETIME_S, Plugin, token, token_of

UNAVAILABLE = (503, "busy")
# At this age, a credential is due for renewal and far from its expiry.
DUE_S = LIFETIME_S * 2 // 3
EXPIRED_TOKEN = Reply(400, b"<Error><Code>ExpiredToken</Code></Error>")

both_conventions = pytest.mark.parametrize("convention", CONVENTIONS)
only_aws = pytest.mark.parametrize("convention", ["aws"])


@pytest.fixture(params=["aws", pytest.param("kubernetes", marks=pytest.mark.matrix)])
def convention(request):
    return request.param


@pytest.fixture
def plugin(tmp_path, convention):
    plugin = Plugin(tmp_path / "plugin", convention)
    yield plugin
    plugin.held.unlink(missing_ok=True)


@pytest.fixture
def clock(tmp_path):
    return Clock(tmp_path / "clock")


@pytest.fixture
def client(make_gateway, tenant, upstream, plugin, clock):
    """A run whose gateway also has the convention's preset, as the upstream `preset`."""
    preset = "s3" if plugin.convention == "aws" else "kubernetes"
    config = api_config(upstream.url).replace(BEARER, plugin.auth)
    config += f'[upstreams.preset]\npreset = "{preset}"\nurl = "{upstream.url}"\nauth = {plugin.auth}\n'
    config += 'hosts = ["preset.test"]\nunseen_changes = "reject"\n'
    gateway = make_gateway(config, {"kubeconfig": plugin.kubeconfig(upstream.url)}, env=clock.env)
    return Site(tenant, upstream, [gateway]).client()


@pytest.fixture
def doctor(cluster, tenant):
    return Doctor.of(cluster, RINGFENCE_TOKEN=tenant.auditor.token)


def write(client):
    """Send a write that must succeed, and return the token that the upstream got."""
    response = client.put("/files/a", {"number": len(client.site.upstream.requests)})
    assert result(response) == 200, response.text
    return token_of(client.site.upstream.writes[-1])


def wait_for_token(client, number):
    wait_until(f"a write has token {number}", lambda: write(client) == token(number))


def wait_for_credential(client):
    wait_until("a read succeeds", lambda: client.get("/files/a").is_success)


def assert_all_are_masked(client, secrets):
    client.site.upstream.script(Reply(400, secrets))
    assert client.get("/files/echo").json() == [masked(secret) for secret in secrets]
    assert "canary" not in client.gateway.log


@pytest.mark.matrix
@both_conventions
def test_writes_continue_through_ten_renewals(client, plugin, clock):
    wait_for_credential(client)
    for number in range(1, 11):
        plugin.offer(number, number * DUE_S + LIFETIME_S)
        assert write(client) == token(number - 1)
        clock.step(number * DUE_S)
        wait_for_token(client, number)
    assert len(plugin.pids) == 11
    assert_all_are_masked(client, plugin.secrets)


@pytest.mark.long
def test_a_valid_value_stays_masked_after_many_newer_ones(client, plugin, clock):
    # The mask counts lifetimes on the monotonic clock, by which none of these expires.
    for number in range(70):
        plugin.offer(number, number * DUE_S + LIFETIME_S)
        clock.step(number * DUE_S)
        wait_for_token(client, number)
    assert_all_are_masked(client, plugin.secrets)


def test_concurrent_requests_share_one_renewal(client, plugin, clock, upstream, background):
    def read(number):
        return wait_until("a read succeeds", lambda: client.get(f"/files/{number}").is_success)

    # Without a credential, the requests wait for the program.
    plugin.held.touch()
    reads = background.map(read, range(8))
    wait_until("the program runs", lambda: plugin.pids)
    assert upstream.requests == []
    plugin.held.unlink()
    assert all(reads) and len(plugin.pids) == 1

    # With one that is still valid, they do not.
    plugin.held.touch()
    plugin.offer(1, DUE_S + LIFETIME_S)
    clock.step(DUE_S)
    assert all(background.map(read, range(8)))
    assert {token_of(request) for request in upstream.requests} == {token(0)}
    plugin.held.unlink()
    wait_for_token(client, 1)
    assert len(plugin.pids) == 2


def test_a_failing_program_stops_writes_only_after_the_expiry(client, plugin, clock, upstream):
    wait_for_credential(client)
    plugin.set_action(f"echo 'sign in again: {token(0)}' >&2; exit 3")
    clock.step(DUE_S)
    wait_until("the failure is logged", lambda: write(client) and "sign in again" in client.gateway.log)

    clock.step(LIFETIME_S)
    sent = len(upstream.requests)
    for response in (client.put("/files/a"), client.get("/files/a")):
        assert result(response) == UNAVAILABLE and "retry-after" in response.headers
        assert "credential's program" in response.text and "sign in again" not in response.text
    assert upstream.requests[sent:] == [] and "canary" not in client.gateway.log

    plugin.offer(1, 2 * LIFETIME_S)
    wait_for_credential(client)
    assert write(client) == token(1)


@pytest.mark.matrix
def test_a_write_can_be_retried_if_the_program_fails_from_the_start(client, plugin, upstream):
    plugin.set_action("exit 3")
    response = client.put("/files/a")
    assert result(response) == UNAVAILABLE and "exit status: 3" in response.text
    assert upstream.requests == []

    plugin.offer(1)
    wait_until("the retry succeeds", lambda: client.put("/files/a").is_success)
    assert len(upstream.writes) == 1


@pytest.mark.parametrize("convention", ["kubernetes"])
def test_a_credential_that_is_rejected_for_a_write_is_replaced_and_stays_masked(client, plugin, upstream):
    wait_for_credential(client)
    plugin.offer(1)
    upstream.default = lambda request: Reply(401 if token_of(request) == token(0) else 200, plugin.secrets)

    # The run has not read this file, so the write is the first request to carry the credential.
    wait_until("the retry succeeds", lambda: client.put("/files/unread").is_success)
    assert {token_of(request) for request in upstream.writes} == {token(0), token(1)}
    assert client.put("/files/b").json() == [masked(secret) for secret in plugin.secrets]
    assert len(plugin.pids) == 2 and "canary" not in client.gateway.log


@pytest.mark.matrix
def test_a_credential_without_an_expiry_is_reused_and_later_replaced(client, plugin, clock):
    plugin.offer(0, None)
    wait_for_credential(client)
    plugin.offer(1, None)
    assert write(client) == token(0)
    clock.step(LIFETIME_S)
    wait_for_credential(client)
    assert write(client) == token(1)


@pytest.mark.matrix
@both_conventions
def test_a_revoked_credential_is_replaced_and_hides_no_change(client, plugin, upstream, convention):
    is_aws = convention == "aws"
    path = "/preset/bucket/a" if is_aws else "/preset/api/v1/namespaces/ops/configmaps/a"

    def version(number):
        metadata = {"name": "a", "namespace": "ops", "uid": "u", "resourceVersion": str(number)}
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"key": str(number)}}
        return Reply(200, body, {"ETag": f'"{number}"'})

    def respond(request):
        if token_of(request) == token(0):
            return EXPIRED_TOKEN if is_aws else Reply(401)
        return version(2) if request.headers.get("if-match", '"2"') == '"2"' else Reply(412)

    def send(method):
        outcome = result(client.gateway.request(client.run.api, method, path, key=""))
        return outcome != UNAVAILABLE and outcome

    upstream.default = version(1)
    assert wait_until("the read is served", lambda: send("GET")) == 200
    plugin.offer(1)
    upstream.default = respond
    assert wait_until("the deletion is decided", lambda: send("DELETE"), 30) == STALE
    assert (send("GET"), send("DELETE"), len(plugin.pids)) == (200, 200, 2)


@pytest.mark.matrix
@only_aws
def test_a_failed_head_renews_only_a_rejected_credential(client, plugin, upstream):
    def head():
        return client.gateway.request(client.run.api, "HEAD", "/preset/bucket/a").status_code

    wait_until("the read is served", lambda: head() == 200)
    plugin.offer(1)
    for status, code in [(403, b"AccessDenied"), (400, b"InvalidRequest")]:
        upstream.default = Reply(status, b"<Error><Code>%b</Code></Error>" % code)
        assert (head(), len(plugin.pids)) == (status, 1)

    upstream.default = lambda request: EXPIRED_TOKEN if token_of(request) == token(0) else Reply(200)
    assert head() == 503
    wait_until("the retry succeeds", lambda: head() == 200)
    assert all("range" in request.headers for request in upstream.requests if request.method == "GET")


@pytest.mark.matrix
@only_aws
def test_aws_downloads_after_its_keys_have_expired_early(client, plugin, upstream, launch):
    found = Reply(200, b"text", {"ETag": '"1"', "Last-Modified": "Mon, 01 Jan 2024 00:00:00 GMT"})
    download = [aws_program("aws"), "s3", "cp", "s3://bucket/a", "-"]
    upstream.default = found
    assert output(launch(client.gateway, download)) == "text"

    plugin.offer(1)
    upstream.default = lambda request: EXPIRED_TOKEN if token_of(request) == token(0) else found
    assert output(launch(client.gateway, download)) == "text"


@pytest.mark.long
def test_a_hanging_program_is_reported_and_killed_with_its_children(client, plugin, upstream, doctor):
    plugin.set_action("sleep 300 & echo $! >>starts; wait")
    response = client.put("/files/a")
    assert result(response) == UNAVAILABLE and "has not finished" in response.text
    doctor.wait("gateways", "fail", "`api`", "fails or hangs", timeout_s=90)
    wait_until("both processes have ended", lambda: not any(map(is_alive, plugin.pids)))
    assert (len(plugin.pids), upstream.requests) == (2, [])

    plugin.offer(1)
    wait_for_credential(client)
    doctor.wait("gateways", "ok", timeout_s=90)


@pytest.mark.long
def test_doctor_shows_the_failing_program_of_an_explicit_upstream(make_agent, plugin, upstream, doctor):
    plugin.set_action("exit 3")
    agent = make_agent(auth=plugin.auth, files={"kubeconfig": plugin.kubeconfig(upstream.url)})
    assert result(agent.create()) == UNAVAILABLE
    doctor.wait("gateways", "fail", "`tracker`", "fails or hangs")
