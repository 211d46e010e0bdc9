"""`ringfence exec` gives a command a run and a way to the gateway, and no other credential."""

import base64
import json
import os
import re
import shutil
import signal
import stat
import subprocess
import tempfile
from functools import partial
from pathlib import Path
from urllib.parse import quote

import pytest

from approvals.rules.tenant import Run
from harness import Api, Process, wait_until
from harness.api import HTTP
from harness.gateway import Reply
from harness.ports import reserve_node_ports, reserve_port
from harness.wait import holds_for

from ..http_support import AWS_FILES, BEARER, SECRET, aws_auth, result
from ..transparent.support import FILES, MIB
from .exec_support import (
    CURL,
    FILE,
    GATED_FILES,
    SITE,
    TICKETS,
    Session,
    api_config,
    approve,
    deny,
    is_alive,
    operations,
    output,
    pending_approval,
    put,
    runs,
    usage,
    wait_for_message,
)

ADMISSION = {"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"}
WAITING = rf"(?m)^ringfence: PUT {re.escape(FILE)} is waiting for approval: (\S+)\n"


@pytest.fixture
def gateway(make_gateway, upstream):
    return make_gateway(api_config(upstream.url), FILES)


@pytest.fixture
def session(launch, tmp_path):
    return partial(Session, launch, tmp_path)


@pytest.fixture
def scratch():
    """An empty directory for TMPDIR."""
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


def rejection(process, url=FILE):
    """Return the code and the detail that `exec` printed for a PUT."""
    return wait_for_message(
        process, rf"(?m)^ringfence: PUT {re.escape(url)} was rejected: (\w+): (.+)\n"
    ).groups()


def test_a_command_writes_as_a_new_run_of_its_directory(launch, gateway, tenant, upstream):
    process = launch(gateway, put(body="hello"), is_named=False)
    assert (json.loads(output(process)), process.stderr) == ({"number": 1}, "")
    [request], [run], [operation] = upstream.requests, runs(tenant), operations(tenant)
    assert (request.path, request.body) == ("/ops/files/a", b"hello")
    assert request.headers["authorization"] == f"Bearer {SECRET}"
    assert (run["name"], run["allow"], usage(run)) == ("home", None, "idle")
    assert (operation["run"], operation["state"]) == (run["id"], "succeeded")


def test_the_allow_list_has_the_allowed_and_the_leased_scopes(session, gateway, tenant, upstream):
    options = ("--name", "triage", "--allow", "ops/files/a", "--allow", "ops/files/b/**")
    command = session(gateway, *options, "--scope", "ops/files/c")
    [run] = runs(tenant)
    assert (run["name"], run["state"]) == ("triage", "active")
    assert sorted(run["allow"]) == ["ops/files/a", "ops/files/b/**", "ops/files/c"]
    statuses = [command.put(f"{SITE}/ops/files/{name}").status for name in ("a", "b/1", "c", "d")]
    assert (statuses, command.curl(f"{SITE}/ops/files/d").status) == ([200, 200, 200, 403], 403)
    code, detail = rejection(command.process, f"{SITE}/ops/files/d")
    assert code == "outside_allowance" and "ops/files/d" in detail
    assert len(upstream.requests) == 3


@pytest.mark.matrix
@pytest.mark.parametrize("program", ["déploy (new).sh", "d" * 200], ids=["unusual", "long"])
def test_any_program_name_gives_a_run_name(launch, tenant, tmp_path, program):
    (script := tmp_path / program).write_text("#!/bin/sh\necho ran\n")
    script.chmod(0o755)
    assert output(launch(None, [script], "--scope", "ops/a", is_named=False)) == "ran\n"
    [run] = runs(tenant)
    assert run["name"].startswith("d")


@pytest.mark.matrix
def test_a_scope_is_leased_while_the_command_runs(session, gateway, tenant):
    command = session(gateway, "--scope", "ops/files/**", "--ttl", "3s")

    def holders():
        return tenant.orchestrator.call("GET", "/v1/resources/ops/files/a")["holders"]

    [holder] = holders()
    assert (command.env["RINGFENCE_LEASE"], command.env["RINGFENCE_FENCE"]) == (
        holder["lease"],
        str(holder["fence"]),
    )
    assert command.env["RINGFENCE_GRANT"] and Path(command.env["RINGFENCE_GRANT_FILE"]).read_text()
    holds_for("the lease is renewed", holders, 4)
    assert command.put().status == 200
    assert [each["lease"] for each in holders()] == [holder["lease"]]
    assert (command.finish(), holders()) == (0, [])


@pytest.mark.matrix
def test_a_scope_needs_no_gateway(session, tenant):
    command = session(None, "--scope", "ops/files/a")
    assert "RINGFENCE_FENCE" in command.env
    assert not {"HTTPS_PROXY", "SSL_CERT_FILE", "RINGFENCE_GATEWAY_URL"} & command.env.keys()
    assert command.finish(9) == 9


def test_a_held_scope_keeps_the_command_from_starting(launch, gateway, tenant):
    Run(tenant).api.acquire("ops/files/a")
    process = launch(gateway, ["echo", "ran"], "--scope", "ops/files/a")
    assert output(process, 3) == "" and "ops/files/a" in process.stderr
    assert sorted(map(usage, runs(tenant))) == ["active", "idle"]


@pytest.mark.matrix
def test_commands_with_one_run_credential_are_one_writer(launch, gateway, tenant, upstream):
    run = Run(tenant)
    joined = partial(launch, gateway, token=run.api.token)
    output(joined([*CURL, FILE]))
    output(launch(gateway, put(body="other")))
    stale = joined(put(body="stale"))
    output(stale, 22)
    assert rejection(stale)[0] == "stale_version"
    output(joined([*CURL, FILE]))
    output(joined(put(body="fresh")))
    assert [request.body for request in upstream.writes] == [b"other", b"fresh"]
    assert {each["id"] == run.id: usage(each) for each in runs(tenant)} == {True: "active", False: "idle"}


@pytest.mark.matrix
def test_a_nested_exec_joins_the_outer_run(session, gateway, tenant, binaries):
    outer = session(gateway, "--allow", "ops/files/a")
    assert outer.curl(FILE).status == 200
    nested = (binaries.ringfence, "exec", "--")
    outer.output(*nested, *put())
    assert outer.put().status == 200
    assert outer.run(*nested, *put(f"{SITE}/ops/files/b")).returncode == 22
    [run] = runs(tenant)
    assert run["state"] == "active" and [each["run"] for each in operations(tenant)] == [run["id"]] * 2


def test_the_command_can_use_the_cli_as_its_run(session, gateway, tenant, binaries):
    command = session(gateway, "--allow", "ops/files/a")
    lease = (binaries.ringfence, "lease", "exec", "--scope")
    assert command.output(*lease, "ops/files/a", "--", "echo", "ran") == "ran\n"
    assert command.run(*lease, "ops/files/b", "--", "true").returncode == 4
    assert command.env["RINGFENCE_GATEWAY_URL"].rstrip("/") == gateway.url


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "code"),
    [("exit 42", 42), ("exit 255", 255), ("kill -9 $$", 137)],
)
def test_the_exit_code_and_the_output_are_the_command_s(launch, gateway, tenant, script, code):
    process = launch(gateway, ["sh", "-c", f"echo out; echo err >&2; {script}"])
    assert (output(process, code), process.stderr) == ("out\n", "err\n")
    assert [usage(run) for run in runs(tenant)] == ["idle"]


@pytest.mark.matrix
def test_arguments_and_standard_input_reach_the_command(launch, gateway, binaries):
    script = """echo input | "$0" exec -- sh -c 'cat; printf "[%s]" "$@"' sh --allow '' 'a b' -- '*'"""
    process = launch(gateway, ["sh", "-c", script, binaries.ringfence])
    assert output(process) == "input\n[--allow][][a b][--][*]"


@pytest.mark.matrix
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP], ids=lambda each: each.name)
def test_a_command_can_still_write_while_it_handles_a_signal(launch, gateway, tenant, upstream, number):
    script = """trap '"$@"; exit 7' INT TERM HUP; echo ready >&2; while :; do sleep 0.05; done"""
    process = launch(gateway, ["sh", "-c", script, "sh", *put()])
    wait_for_message(process, "ready")
    assert (process.stop(number), len(upstream.writes)) == (7, 1), process.stderr
    assert [usage(run) for run in runs(tenant)] == ["idle"]


@pytest.mark.matrix_except("SIGKILL-()")
@pytest.mark.parametrize("options", [(), ("--scope", "ops/files/a")], ids=str)
@pytest.mark.parametrize("end", ["exit", "SIGKILL"])
def test_no_file_process_or_listener_outlives_exec(session, gateway, scratch, end, options):
    command = session(gateway, *options, env={"TMPDIR": scratch})
    directory = Path(command.env["SSL_CERT_FILE"]).parent
    assert directory.exists()
    if end == "exit":
        assert (command.finish(), directory.exists()) == (0, False)
    else:
        os.kill(command.process.pid, signal.SIGKILL)
    wait_until("the files are removed", lambda: not directory.exists() and not list(scratch.iterdir()), 10)
    wait_until("the command has stopped", lambda: not is_alive(command.pid), 10)
    assert command.run(*CURL, FILE).returncode == 7


@pytest.mark.matrix
def test_the_credential_of_an_overlapping_command_ends_with_it(session, gateway, tenant):
    _, command = (session(gateway, "--name", "busy") for _ in range(2))
    credential = Api(tenant.cluster.urls, command.env["RINGFENCE_TOKEN"])
    assert gateway.request(credential, "GET", "/api/ops/files/a").status_code == 200
    assert command.finish() == 0
    assert result(gateway.request(credential, "GET", "/api/ops/files/a")) == (403, "forbidden")


@pytest.mark.matrix
def test_a_daemon_can_start_node_after_exec_has_ended(launch, gateway, cleanup, tmp_path):
    script = 'cd "$0"; (cat go; node -p 42 >part 2>&1; mv part printed) >/dev/null 2>&1 & echo "$WGETRC"'
    os.mkfifo(tmp_path / "go")
    directory = Path(output(launch(gateway, ["sh", "-c", script, tmp_path]))).parent
    assert directory.name.startswith("ringfence-")
    cleanup.callback(shutil.rmtree, directory)
    (tmp_path / "go").write_text("")
    wait_until("Node.js has run", (tmp_path / "printed").exists)
    assert (tmp_path / "printed").read_text() == "42\n"
    kept = [file for file in directory.iterdir() if file.is_file() and file.stat().st_size]
    assert {file.suffix for file in kept} <= {".pem", ".jks"}


@pytest.mark.matrix
def test_a_temporary_path_too_long_for_a_socket_is_harmless(launch, gateway, upstream, tmp_path):
    # The path of a Unix socket is limited to 107 bytes.
    (directory := tmp_path / ("a directory " + "x" * 100)).mkdir()
    process = launch(gateway, put(), env={"TMPDIR": directory})
    assert "number" in output(process) and list(directory.iterdir()) == []
    assert process.stderr == ""


def fails(process, code, *words):
    """Assert that `exec` failed with a message that has these words, and that the command printed nothing."""
    assert output(process, code) == ""
    assert all(word in process.stderr for word in words), process.stderr


def test_a_missing_gateway_is_a_usage_error(launch, tenant):
    fails(launch(None, ["echo", "ran"]), 2, "--gateway", "RINGFENCE_GATEWAY_URL")
    assert runs(tenant) == []


@pytest.mark.matrix
def test_an_unreachable_gateway_is_named(launch, tenant):
    address = f"127.0.0.1:{reserve_port()}"
    fails(launch(None, ["echo", "ran"], "--gateway", f"http://{address}"), 5, "gateway", address)
    assert all(usage(run) == "idle" for run in runs(tenant))


@pytest.mark.parametrize("server", ["node", "other", "no URL"])
def test_an_address_that_is_not_a_gateway_is_named(launch, tenant, upstream, server):
    upstream.default = Reply(200, b"<html>")
    url = {"node": tenant.cluster.urls[0], "other": upstream.url, "no URL": "gateway.test:7300:1"}[server]
    process = launch(None, ["echo", "ran"], "--gateway", url)
    assert process.wait() != 0 and process.stdout == "" and url in process.stderr, process.stderr
    assert all(usage(run) == "idle" for run in runs(tenant))


@pytest.mark.matrix
def test_the_option_overrides_the_gateway_variable(launch, gateway):
    env = {"RINGFENCE_GATEWAY_URL": f"http://127.0.0.1:{reserve_port()}"}
    assert "number" in output(launch(None, put(), "--gateway", f"{gateway.url}/", env=env))


@pytest.mark.matrix
def test_a_gateway_that_stops_is_reported_and_can_return(make_gateway, session, upstream):
    gateway = make_gateway(api_config(upstream.url), FILES)
    command = session(gateway)
    assert command.put().status == 200
    gateway.kill()
    assert command.put(body="second").status in (502, 503)
    wait_for_message(command.process, "gateway")
    gateway.start()
    assert (command.put(body="second").status, len(upstream.writes)) == (200, 2)


@pytest.mark.matrix
def test_a_command_that_cannot_start_is_named(launch, gateway, tenant, tmp_path):
    (script := tmp_path / "deploy.sh").write_text("#!/bin/sh\necho ran\n")
    fails(launch(gateway, ["no-such-program"]), 127, "no-such-program")
    fails(launch(gateway, [script]), 126, "deploy.sh")
    assert [usage(run) for run in runs(tenant)] == ["idle"] * 2


@pytest.mark.parametrize("option", ["--allow", "--name"])
def test_a_run_credential_cannot_be_given_new_terms(launch, gateway, tenant, option):
    value = "ops/files/a" if option == "--allow" else "other"
    fails(launch(gateway, ["echo", "ran"], option, value, token=Run(tenant).api.token), 2, option, "run")


@pytest.mark.matrix
def test_bad_arguments_and_tokens_start_nothing(launch, gateway, tenant):
    fails(launch(gateway, []), 2, "COMMAND")
    fails(launch(gateway, ["echo", "ran"], "--allow", "ops//a"), 2, "ops//a")
    fails(launch(gateway, ["echo", "ran"], token=tenant.auditor.token), 4, "orchestrator")
    fails(
        launch(None, ["echo", "ran"], "--scope", "ops/a", env={"TMPDIR": "/nonexistent"}), 1, "/nonexistent"
    )
    assert all(run["state"] == "ended" for run in runs(tenant))
    ended = Run(tenant)
    tenant.admin.call("POST", f"/v1/runs/{ended.id}/revoke", {"reason": "done"})
    fails(launch(gateway, ["echo", "ran"], token=ended.api.token), 4)


@pytest.fixture
def local(binaries, tmp_path, spawn):
    """Start `ringfence ARGS` in one directory, with no variable that names a cluster."""
    (home := tmp_path / "project").mkdir()

    def start(*args, cwd=home, **env):
        variables = (f"{name}={value}" for name, value in {"PATH": os.environ["PATH"], **env}.items())
        return spawn("env", "-i", "-C", cwd, f"HOME={home}", *variables, binaries.ringfence, *args)

    return start


def up(local, *options, port: int = 0) -> Process:
    process = local("up", "--nodes", 1, "--port", port, *options)
    wait_until("the cluster is ready", lambda: "ready " in process.stdout or not process.running)
    assert process.running, process.stderr
    return process


@pytest.fixture
def config_file(tmp_path, upstream):
    for name, text in {
        "gateway.toml": f'listen = "127.0.0.1:0"\n{api_config(upstream.url)}',
        **FILES,
    }.items():
        (tmp_path / name).touch(mode=0o600)
        (tmp_path / name).write_text(text)
    return tmp_path / "gateway.toml"


@pytest.mark.matrix
def test_exec_finds_the_gateway_of_a_local_cluster(local, config_file, upstream, tmp_path):
    up(local, "--gateway", config_file)
    directory = tmp_path / "project/ringfence-data"
    output(local("exec", "--", *put(body="default")))
    output(local("exec", "--", *put(body="variable"), cwd=tmp_path, RINGFENCE_DIR=directory))
    output(local("exec", "--cluster-dir", directory, "--", *put(body="option"), cwd=tmp_path))
    environment = output(local("exec", "--", "env", RINGFENCE_DIR=directory))
    assert [request.body for request in upstream.writes] == [b"default", b"variable", b"option"]
    assert "RINGFENCE_DIR" not in environment and "RINGFENCE_TOKEN=" in environment
    tokens = json.loads((directory / "cluster.json").read_text())["tokens"]
    assert not [role for role, token in tokens.items() if token in environment]


def test_a_default_directory_that_others_can_write_is_not_used(local, config_file, tmp_path):
    up(local, "--gateway", config_file)
    output(local("exec", "--", "true"))
    (tmp_path / "project/ringfence-data").chmod(0o777)
    fails(local("exec", "--", "echo", "ran"), 2)


@pytest.mark.matrix
def test_a_restart_replaces_or_removes_the_gateway_s_address(local, config_file):
    port = reserve_node_ports()
    for _ in range(2):
        cluster = up(local, "--gateway", config_file, port=port)
        output(local("exec", "--", *put()))
        cluster.stop()
    up(local, port=port)
    fails(local("exec", "--", "echo", "ran"), 2, "--gateway")


@pytest.mark.matrix
def test_the_sample_store_rejects_a_stale_write(local, binaries, tmp_path):
    up(local, "--sample")
    note = "https://notes.test/plan"
    output(local("exec", "--", *put(note, "first")))
    # With a token in place of the outer run's variables, the inner `exec` is a run of its own.
    token = json.loads((tmp_path / "project/ringfence-data/cluster.json").read_text())["tokens"][
        "orchestrator"
    ]
    inner = f'env -i PATH="$PATH" "$0" exec --token {token}'
    script = f'curl -sSf {note} && {inner} -- curl -sSf -X PUT -d second {note} && "$@"'
    stale = local("exec", "--", "sh", "-c", script, binaries.ringfence, *put(note, "stale"))
    assert output(stale, 22).startswith("first") and rejection(stale, note)[0] == "stale_version"
    assert output(local("exec", "--", *CURL, note)) == "second"
    output(local("exec", "--", *CURL, "--fail", "--request", "DELETE", note))
    assert output(local("exec", "--", *CURL, "--write-out", "%{http_code}", note)).endswith("404")


CREDENTIAL_VARIABLES = ("AWS_SECRET_ACCESS_KEY", "GH_TOKEN", "STRIPE_API_KEY", "TF_HTTP_PASSWORD")


def test_the_command_gets_no_credential_but_its_run_s(make_gateway, session, tenant, upstream, scratch):
    presets = {
        "s3": aws_auth(),
        "github": BEARER,
        "stripe": BEARER,
        "terraform": BEARER,
        "kubernetes": BEARER,
    }
    config = api_config(upstream.url) + "".join(
        f'[upstreams.{name}]\npreset = "{name}"\nauth = {auth}\n'
        f'url = "{upstream.url}"\nhosts = ["{name}.test"]\n'
        for name, auth in presets.items()
    )
    gateway = make_gateway(config, FILES | AWS_FILES)
    command = session(gateway, env={"TMPDIR": scratch, **dict.fromkeys(CREDENTIAL_VARIABLES, SECRET)})
    assert all(command.env[name] for name in CREDENTIAL_VARIABLES)
    upstream.default = lambda request: Reply(400, dict(request.headers))
    responses = [command.put(), command.curl("--verbose", FILE), command.curl(f"{SITE}/no/route")]
    assert upstream.requests[0].headers["authorization"] == f"Bearer {SECRET}"
    directory = Path(command.env["SSL_CERT_FILE"]).parent
    files = [file for file in (*directory.rglob("*"), *scratch.rglob("*")) if file.is_file()]
    assert Path(command.env["SSL_CERT_FILE"]) in files
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    # More than a hundred of these names are links to git's executable.
    distinct = {(file.stat().st_dev, file.stat().st_ino): file for file in files}
    places = {str(file): file.read_text(encoding="latin-1") for file in distinct.values()}
    assert not [name for name, text in places.items() if "PRIVATE KEY" in text or "key-data" in text]
    assert command.finish() == 0
    places |= command.env | {"responses": str(responses), "output": command.process.stdout}
    places["messages"] = command.process.stderr
    for secret in (SECRET, AWS_FILES["id"], tenant.orchestrator.token, gateway.api.token):
        forms = (secret, quote(secret, safe=""), base64.b64encode(secret.encode()).decode())
        assert not [name for name, text in places.items() if any(form in text for form in forms)]


@pytest.mark.matrix
def test_after_a_freeze_the_next_write_fails_with_the_reason(session, gateway, tenant, upstream):
    command = session(gateway)
    assert command.put().status == 200
    tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident 7"})
    response = command.put()
    assert response.status == 403 and "incident 7" in response.body
    assert "incident 7" in rejection(command.process)[1] and len(upstream.writes) == 1
    tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": False, "reason": "over"})
    assert command.put().status == 200


def test_after_a_revoke_the_next_write_fails_with_the_reason(session, gateway, tenant, upstream):
    command = session(gateway)
    assert command.put().status == 200
    [run] = runs(tenant)
    tenant.admin.call("POST", f"/v1/runs/{run['id']}/revoke", {"reason": "went astray"})
    assert (command.put().status, len(upstream.writes)) == (403, 1)
    assert re.search("revoked|ended", rejection(command.process)[1]), command.process.stderr
    assert command.finish(6) == 6
    assert [run["state"] for run in runs(tenant)] == ["revoked"]


def test_a_revoke_stops_a_command_that_holds_a_lease(session, gateway, tenant):
    command = session(gateway, "--scope", "ops/files/a")
    tenant.admin.call("POST", f"/v1/runs/{runs(tenant)[0]['id']}/revoke", {"reason": "went astray"})
    assert command.process.wait() == 3 and not is_alive(command.pid)
    assert command.env["RINGFENCE_LEASE"] in command.process.stderr


def test_a_write_is_held_until_it_is_approved(launch, gateway, tenant, upstream):
    tenant.set_rules(GATED_FILES)
    process = launch(gateway, put(body="hello"))
    link, approval = wait_for_message(process, WAITING)[1], pending_approval(tenant)
    assert approval["id"] in link and link.startswith(tenant.cluster.urls[0])
    assert HTTP.get(link).headers["content-type"].startswith("text/html")
    holds_for("the write is held", lambda: process.running and not upstream.writes, 0.3)
    approve(tenant, approval)
    assert "number" in json.loads(output(process))
    assert [request.body for request in upstream.writes] == [b"hello"]
    assert len(process.stderr.splitlines()) == len(operations(tenant)) == 1


def test_a_denied_write_fails_with_the_reason(launch, gateway, tenant, upstream):
    tenant.set_rules(GATED_FILES)
    process = launch(gateway, put())
    deny(tenant, pending_approval(tenant), "wrong file")
    assert "wrong file" in output(process, 22)
    code, detail = rejection(process)
    assert code == "approval_denied" and "wrong file" in detail
    assert (upstream.writes, len(operations(tenant))) == ([], 1)


@pytest.mark.matrix
def test_a_write_fails_when_its_approval_expires(launch, gateway, tenant, upstream):
    tenant.set_rules(GATED_FILES | {"approve_within_ms": 1000})
    process = launch(gateway, put())
    output(process, 22)
    assert rejection(process)[0] == "approval_expired"
    assert (upstream.writes, len(operations(tenant))) == ([], 1)


@pytest.mark.matrix_except("revoke")
@pytest.mark.parametrize("action", ["freeze", "revoke"])
def test_a_freeze_or_a_revoke_ends_a_held_write(launch, gateway, tenant, upstream, action):
    tenant.set_rules(GATED_FILES)
    process = launch(gateway, put())
    wait_for_message(process, WAITING)
    if action == "freeze":
        tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident 7"})
    else:
        tenant.admin.call("POST", f"/v1/runs/{runs(tenant)[0]['id']}/revoke", {"reason": "incident 7"})
    assert process.wait() == 22
    assert rejection(process) and upstream.writes == []


@pytest.mark.matrix
def test_a_held_write_delays_no_other_request(session, gateway, tenant, background):
    tenant.set_rules(GATED_FILES)
    command = session(gateway)
    held = background.submit(command.put)
    approval = pending_approval(tenant)
    assert (command.curl("--data", "x", TICKETS).status, held.done()) == (201, False)
    approve(tenant, approval)
    assert held.result().status == 200


@pytest.mark.matrix
@pytest.mark.parametrize(
    "headers",
    [(), ("--header", "Transfer-Encoding: chunked")],
    ids=["sized", "chunked"],
)
def test_a_large_held_body_arrives_intact(session, gateway, tenant, upstream, background, scratch, headers):
    tenant.set_rules(GATED_FILES)
    (temporary := scratch / "tmp").mkdir()
    (file := scratch / "body").write_bytes(body := os.urandom(20 * MIB))
    command = session(gateway, env={"TMPDIR": temporary})
    held = background.submit(command.curl, *headers, "--upload-file", file, FILE)
    approve(tenant, pending_approval(tenant))
    assert held.result().status == 200
    assert [request.body == body for request in upstream.writes] == [True]
    wait_until("the copy is removed", lambda: all(each.stat().st_size < MIB for each in temporary.rglob("*")))


@pytest.mark.matrix
@pytest.mark.parametrize("retry", ["before the approval", "after the approval"])
def test_a_client_that_gives_up_and_retries_needs_one_approval(
    session, gateway, tenant, upstream, background, retry
):
    tenant.set_rules(GATED_FILES)
    command = session(gateway)
    with subprocess.Popen(put(), env=command.env) as client:
        approval = pending_approval(tenant)
        client.kill()
    # The disconnect must reach the proxy before the approval does, and nothing shows when it has.
    holds_for("the write is held", lambda: not upstream.writes, 0.5)
    if retry == "before the approval":
        response = background.submit(command.put)
        holds_for("the retry is held", lambda: not response.done(), 1)
        approve(tenant, approval)
    else:
        approve(tenant, approval)
        holds_for("an abandoned write is not sent", lambda: not upstream.writes, 2)
        response = background.submit(command.put)
    assert response.result().status == 200
    assert len(upstream.writes) == len(operations(tenant)) == 1


def test_the_end_of_the_command_withdraws_its_request_for_approval(launch, gateway, tenant, upstream):
    tenant.set_rules(GATED_FILES)
    process = launch(gateway, put())
    wait_for_message(process, WAITING)
    assert process.stop(signal.SIGINT) == 130
    assert (tenant.approver.items("/v1/approvals", state="pending"), upstream.writes) == ([], [])


@pytest.mark.matrix
@pytest.mark.parametrize("options", [(), ("--scope", "ops/files/a")], ids=str)
def test_a_run_waits_for_admission(launch, gateway, tenant, upstream, options):
    tenant.set_rules(ADMISSION)
    process = launch(gateway, put(), "--allow", "ops/files/**", "--name", "triage", *options)
    approval = pending_approval(tenant)
    assert approval["command"]["name"] == "triage" and "ops/files/**" in approval["command"]["allow"]
    wait_for_message(process, approval["id"])
    assert process.running and upstream.requests == []
    approve(tenant, approval)
    output(process)
    assert len(upstream.writes) == 1


def test_a_run_that_is_not_admitted_writes_nothing(launch, gateway, tenant, upstream):
    tenant.set_rules(ADMISSION)
    process = launch(gateway, put())
    approval = pending_approval(tenant)
    wait_for_message(process, approval["id"])
    deny(tenant, approval, "unexpected")
    assert process.wait() in (4, 22) and upstream.requests == []
    assert re.search("denied|revoked", process.stderr), process.stderr
