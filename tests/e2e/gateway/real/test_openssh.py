"""SSH exec against OpenSSH."""

import threading
from contextlib import closing

import httpx
import pytest

from harness import Proxy, holds_for, wait_until
from harness.gateway import Reply

from ..http_support import masked
from .sshd import KeyPair, Sshd
from .support import holder, relay, resolve, result

COMMANDS = """
[upstreams.web.commands.print]
argv = ["printf", "[%s]", "{text}", "text={text}"]
resource = "hosts/web/console"
params.text = "string"

[upstreams.web.commands.scale]
argv = ["sh", "-c", 'echo "$USER" "$@" | tee -a calls', "scale", "{service}", "{count}"]
resource = "hosts/web/services/{service}"
params = { service = ["api", "db"], count = "integer" }
user = "deploy"
"""
SCALE = ("POST", "/web/commands/scale", {"service": "api", "count": 3})
# Runs until the test removes the file, or the server's directory.
BLOCK = "touch running; while test -e running; do sleep 0.05; done"


def config(sshd, address=None, timeout_ms=30_000, pinned=0):
    return f"""
        limits = {{ response_bytes = 65536, wait_ms = 0 }}
        [upstreams.web]
        mode = "explicit"
        url = "ssh://agent@{address or f"127.0.0.1:{sshd.port}"}"
        auth = {{ type = "ssh_key", secret_file = "web.key" }}
        host_key = "{sshd.host_keys[pinned].public}"
        free_form.resource = "hosts/web"
        timeout_ms = {timeout_ms}
        {COMMANDS}"""


@pytest.fixture
def sshd(tmp_path):
    with closing(Sshd(tmp_path / "sshd")) as server:
        yield server.start()


@pytest.fixture
def connect(sshd, make_gateway):
    return lambda **options: make_gateway(config(sshd, **options), {"web.key": sshd.client_key.private})


@pytest.fixture
def gateway(connect):
    return connect()


@pytest.fixture
def run(tenant):
    return holder(tenant, "hosts/web/**")


def shell(gateway, run, command, key=None):
    return gateway.request(run.api, "POST", "/web/exec", {"command": command}, key)


def wait_for_file(file):
    wait_until(f"the command creates `{file.name}`", file.exists)


def test_named_command_runs_once_under_its_account(sshd, gateway, run):
    first, retry = (gateway.request(run.api, *SCALE, key="once") for _ in range(2))
    assert first.json() == retry.json() == {"exit_status": 0, "stdout": "deploy api 3\n", "stderr": ""}
    assert retry.headers["idempotency-replayed"] == "true"
    assert (sshd.home / "calls").read_text() == "deploy api 3\n"


def test_command_sees_run_operation_and_fence_without_accept_env(gateway, run):
    response = shell(gateway, run, "printenv USER RINGFENCE_RUN RINGFENCE_OPERATION RINGFENCE_FENCE")
    expected = ["agent", run.id, response.headers["ringfence-operation"], str(run.lease["fence"])]
    assert response.json()["stdout"].split() == expected


def test_nonzero_exit_is_a_definite_failure(gateway, run):
    # `cat` returns only if standard input is closed.
    response = shell(gateway, run, "cat; echo out; echo err >&2; exit 3")
    assert (result(response), response.headers["ringfence-state"]) == (422, "failed")
    assert response.json() == {"exit_status": 3, "stdout": "out\n", "stderr": "err\n"}
    assert result(gateway.request(run.api, *SCALE)) == 200


def test_metacharacters_arrive_as_one_literal_argument(sshd, gateway, run):
    separators = ["a; touch x", "a && touch x", "a | tee x", "a\ntouch x", "a > x", "a &", "# a", " a\tb "]
    expansions = ["$(touch x)", "`touch x`", "$HOME", "~", ".*", "{a,b}", "{text}", "!!"]
    quotes = ["'; touch x; '", '"; touch x; "', "it's $HOME", "\\", "", "grüße 世界"]
    for text in separators + expansions + quotes:
        response = gateway.request(run.api, "POST", "/web/commands/print", {"text": text})
        assert response.json() == {"exit_status": 0, "stdout": f"[{text}][text={text}]", "stderr": ""}
    assert not any(sshd.home.iterdir())


def test_invalid_arguments_are_named_and_not_sent(sshd, gateway, run):
    for command, arguments, field in [
        ("scale", {"service": "api; true", "count": 1}, "service"),
        ("scale", {"service": "api", "count": "1; true"}, "count"),
        ("scale", {"service": "api"}, "count"),
        ("scale", {"service": "api", "count": 1, "user": "agent"}, "user"),
        ("print", {"text": "--help"}, "text"),
        ("print", {"text": "a\0b"}, "text"),
        ("print", {"text": ["a", "b"]}, "text"),
    ]:
        response = gateway.request(run.api, "POST", f"/web/commands/{command}", arguments)
        assert response.is_client_error and f"`{field}`" in response.json()["detail"], response.text
    assert result(gateway.request(run.api, "POST", "/web/commands/other", {})) == "not_found"
    assert not any(sshd.home.iterdir())


def test_named_command_needs_a_lease_on_its_own_resource(gateway, tenant):
    assert result(gateway.request(holder(tenant, "hosts/web/services/db").api, *SCALE)) == "out_of_scope"
    assert result(gateway.request(holder(tenant, "hosts/web/services/api").api, *SCALE)) == 200


@pytest.mark.matrix_except("lease0")
@pytest.mark.parametrize(
    "lease", [("hosts/web",), ("hosts/web/services/**",), ("hosts/web/**", "optimistic")]
)
def test_free_form_command_needs_the_whole_host(sshd, gateway, tenant, lease):
    response = shell(gateway, holder(tenant, *lease), "touch x")
    assert result(response) == "out_of_scope"
    assert "hosts/web/**" in response.json()["detail"]
    assert not any(sshd.home.iterdir())


@pytest.mark.matrix_except("same-algorithm")
@pytest.mark.parametrize("ecdsa", [False, True], ids=["same-algorithm", "other-algorithm"])
def test_changed_host_key_is_rejected_until_it_is_pinned(sshd, gateway, run, ecdsa):
    assert result(shell(gateway, run, "true")) == 200
    sshd.host_keys = [KeyPair(ecdsa)]
    sshd.start()
    response = gateway.request(run.api, *SCALE, key="same")
    assert response.is_server_error
    assert "host_key" in response.json()["detail"]
    assert not any(sshd.home.iterdir())

    gateway.configure(config(sshd))
    wait_until("the new key is accepted", lambda: gateway.request(run.api, *SCALE, key="same").is_success)
    assert (sshd.home / "calls").read_text() == "deploy api 3\n"


@pytest.mark.matrix
def test_any_of_the_host_keys_can_be_pinned(connect, run):
    assert result(shell(connect(pinned=1), run, "true")) == 200


@pytest.mark.matrix
def test_rejected_client_key_can_be_rotated(sshd, gateway, run):
    sshd.client_key = KeyPair(ecdsa=True)
    sshd.start()
    assert "rejected the key" in gateway.request(run.api, *SCALE, key="same").json()["detail"]
    gateway.write_file("web.key", sshd.client_key.private)
    wait_until("the new key is used", lambda: gateway.request(run.api, *SCALE, key="same").is_success)


@pytest.mark.matrix
def test_oversized_output_is_an_error_but_the_outcome_is_known(gateway, run):
    response = shell(gateway, run, "head -c 3000000 /dev/zero")
    assert (result(response), response.headers["ringfence-state"]) == ("answer_too_large", "succeeded")


def test_lease_end_sends_term_and_the_next_holder_waits(sshd, gateway, tenant, run, background):
    call = background.submit(shell, gateway, run, f"trap 'touch terminated' TERM; {BLOCK}; exit 7")
    wait_for_file(sshd.home / "running")
    holds_for("a holder gets no signal", lambda: not (sshd.home / "terminated").exists(), 1.5)
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")
    wait_for_file(sshd.home / "terminated")

    successor = holder(tenant, "hosts/web/**")
    blocked = gateway.request(successor.api, *SCALE, key="next")
    assert result(blocked) in ("operation_in_progress", "outcome_unknown")
    assert not call.done() and not (sshd.home / "calls").exists()

    (sshd.home / "running").unlink()
    assert call.result().json()["exit_status"] == 7
    assert result(gateway.request(successor.api, *SCALE, key="next")) == 200


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("status", "error", "failures"),
    # The gateway's client retries a 503 for 10 s before the check fails.
    [(429, "rate_limited", 3), (503, "no_leader", 30)],
)
def test_failed_lease_check_does_not_stop_the_command(
    sshd, make_gateway, cluster, upstream, run, background, cleanup, status, error, failures
):
    forward = relay(cleanup.enter_context(httpx.Client(base_url=cluster.urls[0], trust_env=False)))
    problem = run.api.send("GET", "/v1/unknown").json() | {
        "status": status,
        "error": error,
        "retryable": True,
    }
    failed, recovered, terminated = [], threading.Event(), sshd.home / "terminated"

    def fail_lease_checks(request):
        if recovered.is_set() or not request.path.startswith("/v1/leases/"):
            return forward(request)
        failed.append(request)
        return Reply(status, problem, {"Content-Type": "application/problem+json"})

    upstream.default = fail_lease_checks
    files, env = {"web.key": sshd.client_key.private}, {"RINGFENCE_URL": upstream.url}
    gateway = make_gateway(config(sshd, timeout_ms=120_000), files, env=env)
    gateway.client = cleanup.enter_context(httpx.Client(timeout=120, trust_env=False))
    call = background.submit(shell, gateway, run, f"trap 'touch terminated' TERM; {BLOCK}; exit 7")
    wait_for_file(sshd.home / "running")
    wait_until("the checks fail", lambda: len(failed) >= failures or terminated.exists())
    assert not terminated.exists()

    recovered.set()
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")
    wait_for_file(terminated)
    (sshd.home / "running").unlink()
    assert call.result().json()["exit_status"] == 7


@pytest.mark.matrix
def test_revoked_run_stops_the_command(sshd, gateway, tenant, run, background):
    background.submit(shell, gateway, run, f"trap 'touch terminated; exit' TERM; {BLOCK}")
    wait_for_file(sshd.home / "running")
    tenant.admin.call("POST", f"/v1/runs/{run.id}/revoke", {"reason": "test"})
    wait_until("the command gets TERM before its timeout", (sshd.home / "terminated").exists, 20)


def test_private_key_in_the_output_is_masked_and_cannot_be_sent_back(sshd, gateway, run):
    line = sshd.client_key.private.splitlines()[3]
    (sshd.home / "leak").write_text(line)
    for _ in range(2):
        response = shell(gateway, run, "cat leak", "same")
        assert (response.json()["stdout"], response.headers.get("ringfence-masked")) == (masked(line), "true")
    assert result(shell(gateway, run, f"echo '{masked(line)}' >leak")) == "invalid_field"


def test_command_that_outlives_its_timeout_is_unknown(sshd, connect, run):
    response = shell(
        connect(timeout_ms=3000), run, f"trap 'touch terminated' TERM; exec 2>/dev/null; {BLOCK}"
    )
    assert result(response) == "outcome_unknown"
    wait_for_file(sshd.home / "terminated")


@pytest.mark.matrix
def test_command_without_an_exit_status_is_unknown(gateway, run):
    assert result(shell(gateway, run, "kill -KILL $$")) == "outcome_unknown"


def test_command_outlives_its_connection_and_is_not_resent(sshd, connect, tenant, run, background, cleanup):
    proxy = cleanup.enter_context(closing(Proxy(sshd.port)))
    gateway = connect(address=proxy.address)
    command = f"echo started >>calls; {BLOCK}; touch finished"
    call = background.submit(shell, gateway, run, command, "lost")
    wait_for_file(sshd.home / "running")
    proxy.cut()
    assert result(call.result()) == "outcome_unknown"
    proxy.heal()
    assert result(shell(gateway, run, command, "lost")) == "outcome_unknown"
    assert result(gateway.request(run.api, *SCALE)) == "outcome_unknown"

    (sshd.home / "running").unlink()
    wait_for_file(sshd.home / "finished")
    resolve(tenant, call.result())
    assert result(shell(gateway, run, command, "lost")) == 200
    assert result(gateway.request(run.api, *SCALE)) == 200
    assert (sshd.home / "calls").read_text() == "started\ndeploy api 3\n"
