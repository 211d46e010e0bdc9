"""`tenant create` writes a profile, and each command takes the token of its role from it."""

import json
import shutil
from urllib.parse import urlsplit

import httpx
import pytest

from gateway.http_support import BODY, TICKETS
from harness import wait_until
from harness.api import HTTP
from harness.console import CSRF_HEADER

from .files import contents, mode

ROLES = ["admin", "orchestrator", "worker", "target", "approver", "auditor", "gateway"]


@pytest.fixture
def profile_of(profile, tmp_path):
    """Copy the profile with the tokens of only these roles."""

    def copy(*roles):
        others = shutil.ignore_patterns(*(f"{role}.token" for role in ROLES if role not in roles))
        return shutil.copytree(profile, tmp_path / "-".join(["only", *roles]), ignore=others)

    return copy


def test_the_profile_has_a_private_token_for_each_role(deployment, profile):
    tokens = {f"{role}.token" for role in ROLES}
    assert contents(profile).keys() == {"profile.json", "ca.pem", *tokens}
    assert (mode(profile), {mode(profile / name) for name in tokens}) == (0o700, {0o600})
    urls = [node.url for node in deployment.nodes]
    assert json.loads((profile / "profile.json").read_text()) == {
        "format": 1,
        "urls": urls,
        "tenant": "default",
    }
    deployment.api(profile, "target").call("GET", "/v1/leases")


def test_an_existing_profile_is_kept_and_no_token_is_created(deployment, profile):
    def state():
        return contents(profile), deployment.api(profile, "admin").items("/v1/tokens")

    before, create = state(), ["tenant", "create", "default", "--dir", profile]
    result = deployment.cli(*create, check=False)
    assert result.returncode != 0 and str(profile) in result.stderr
    deployment.cli(*create, "--if-missing")
    assert state() == before


def test_only_the_operator_creates_a_tenant(deployment, profile, tmp_path):
    result = deployment.cli(
        "tenant", "create", "other", "--dir", tmp_path / "other", profile=profile, check=False
    )
    assert result.returncode != 0 and "operator.token" in result.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.matrix
def test_tenant_create_waits_for_the_cluster(make_deployment, binaries, spawn, tmp_path):
    deployment = make_deployment(size=2)
    arguments = ["--cluster-dir", deployment.client, "tenant", "create", "early", "--dir", tmp_path / "early"]
    create = spawn(binaries.ringfence, *arguments)
    wait_until("the command reports that it waits", lambda: "wait" in create.stderr.lower(), 30)
    deployment.start()
    assert create.wait() == 0, create.stderr


@pytest.mark.parametrize(
    ("role", "command"),
    [
        ("admin", "token list"),
        ("orchestrator", "run create job"),
        ("approver", "approval list"),
        ("auditor", "audit head"),
    ],
)
def test_a_command_needs_only_its_own_token(deployment, profile_of, role, command):
    deployment.cli(*command.split(), profile=profile_of(role))


def test_a_missing_token_is_named(deployment, profile_of):
    profile = profile_of("auditor")
    result = deployment.cli("run", "create", "job", profile=profile, check=False)
    assert result.returncode != 0 and str(profile / "orchestrator.token") in result.stderr


def test_an_empty_token_file_is_named(deployment, profile_of):
    file = profile_of("auditor") / "auditor.token"
    file.write_text("")
    result = deployment.cli("audit", "head", profile=file.parent, check=False)
    assert result.returncode != 0 and str(file) in result.stderr


@pytest.mark.parametrize("role", ROLES)
def test_the_status_takes_any_token(deployment, profile_of, role):
    deployment.cli("cluster", "status", profile=profile_of(role))


def test_explicit_settings_win(deployment, profile, profile_of):
    copy = profile_of()
    (copy / "ca.pem").write_text("")
    token = deployment.api(profile, "auditor").token
    deployment.cli("audit", "head", "--token", token, "--ca-file", profile / "ca.pem", profile=copy)


def test_the_command_of_lease_exec_reaches_the_cluster(deployment, profile, binaries):
    script = '"$0" lease show "$RINGFENCE_LEASE" && ! "$0" run create other'
    arguments = ["lease", "exec", "--scope", "job/nested", "--", "sh", "-c", script, binaries.ringfence]
    deployment.cli(*arguments, profile=profile)


def test_the_gateway_takes_its_token(deployment, profile, profile_of, start_gateway, upstream):
    _, url = start_gateway(profile_of("gateway"))
    run = deployment.run(profile)
    run.acquire("tickets/ops/**", "optimistic")
    response = HTTP.post(url + TICKETS, json=BODY, headers=run.headers | {"Idempotency-Key": "profile"})
    assert (response.status_code, len(upstream.writes)) == (201, 1), response.text
    deployment.binaries.cli("health", "--url", url, "--ready")


@pytest.mark.parametrize(
    ("roles", "granted"),
    [(ROLES, {"admin", "approver", "auditor"}), (["auditor"], {"auditor"}), ([], {"operator"})],
)
def test_ui_signs_in_with_the_tokens_that_are_there(deployment, profile_of, roles, granted):
    link = urlsplit(deployment.cli("ui", profile=profile_of(*roles) if roles else None).stdout.split()[0])
    assert f"{link.scheme}://{link.netloc}" in [node.url for node in deployment.nodes]
    with httpx.Client(base_url=f"https://{link.netloc}", verify=deployment.tls, trust_env=False) as browser:
        browser.headers.update(CSRF_HEADER)
        browser.post(
            "/ui/auth/sign-in", json={"token": link.fragment.removeprefix("code=")}
        ).raise_for_status()
        assert set(browser.get("/ui/api/v1/sessions/current").json()["roles"]) == granted
