"""`gateway add` and `gateway check` try a secret against its upstream."""

import re
import ssl
from contextlib import closing

import pytest

from gateway.presets.git_servers import OWNER, basic
from gateway.presets.seaweedfs import ACCESS_KEY_ID, SECRET_KEY, WRITE_ONLY_KEY_ID, SeaweedFS
from gateway.real.apiserver import TOKEN, run_apiserver
from gateway.real.support import program
from harness import reserve_port
from harness.gateway import Reply

from .project import SECRET

WRONG = "canary-Wr7QxZp9kLm4Vw2RtWrong"
REJECTED = "rejected the credential"


def assert_only_this_secret_passes(project, arguments, secret=SECRET):
    assert REJECTED in project.fail_to_add(arguments, WRONG)
    assert "warning" not in project.add(arguments, secret).stderr
    assert "is valid" in project.run("ringfence gateway check")
    project.secret_file(*project.upstreams).write_text(WRONG)
    checked = project.attempt("ringfence gateway check")
    assert (checked.returncode, checked.stdout) == (1, "") and REJECTED in checked.stderr


@pytest.mark.matrix_except("github")
@pytest.mark.parametrize("preset", ["github", "stripe", "kubernetes"])
def test_a_bearer_token(project, api, preset):
    assert_only_this_secret_passes(project, f"{preset} {api.url}")


@pytest.mark.matrix
def test_terraform(project, api):
    api.default = lambda request: Reply(200 if request.headers["authorization"] == basic(SECRET) else 401)
    assert_only_this_secret_passes(project, f"terraform {api.url}/states --username {OWNER}")


@pytest.mark.matrix
def test_git(project, git_server):
    git_server.create("checked")
    owner = f"{git_server.url.replace('//', f'//{OWNER}@')}/{OWNER}"
    assert "check the URL" in project.fail_to_add(f"git {owner}/missing.git", git_server.password)
    assert_only_this_secret_passes(project, f"git {owner}/checked.git", git_server.password)


def test_s3_distinguishes_a_wrong_key_from_a_restricted_one(project, api):
    api.script(
        *(
            Reply(403, b"<Error><Code>%b</Code></Error>" % code)
            for code in (b"SignatureDoesNotMatch", b"AccessDenied")
        )
    )
    arguments = f"s3 {api.url} --username {ACCESS_KEY_ID} --region eu-west-1"
    assert REJECTED in project.fail_to_add(arguments)
    assert "not confirmed" in project.add(arguments).stderr
    assert re.search(rf"{ACCESS_KEY_ID}/\d+/eu-west-1/s3/", api.requests[-1].headers["authorization"])


@pytest.mark.long
def test_seaweedfs(project, tmp_path):
    with closing(SeaweedFS(tmp_path / "seaweedfs")) as server:
        arguments = f"s3 {server.wait_ready().url} --upstream-ca-file {server.ca_file} --username"
        assert REJECTED in project.fail_to_add(f"{arguments} AKIDUNKNOWN7Q2M4X9ZB", SECRET_KEY)
        project.add(f"{arguments} {WRITE_ONLY_KEY_ID} --config restricted.toml", SECRET_KEY)
        assert_only_this_secret_passes(project, f"{arguments} {ACCESS_KEY_ID}", SECRET_KEY)


@pytest.mark.long
def test_kube_apiserver(project, tmp_path):
    with run_apiserver(tmp_path) as server:
        arguments = f"kubernetes {server.base_url}"
        assert "--upstream-ca-file" in project.fail_to_add(arguments, TOKEN)
        assert_only_this_secret_passes(project, f"{arguments} --upstream-ca-file {server.ca_file}", TOKEN)


@pytest.mark.matrix
def test_only_a_response_of_the_api_confirms_a_secret(project, api):
    other = project.api()
    for reply, cause in [
        (Reply(302, headers={"Location": other.url}), "redirects"),
        (Reply(200, b"<form>", {"Content-Type": "text/html"}), "web page"),
        (Reply(500, SECRET), "500"),
    ]:
        api.default = reply
        assert cause in project.fail_to_add(f"github {api.url}")
    assert other.requests == []
    assert "failed to reach" in project.fail_to_add(f"github http://127.0.0.1:{reserve_port()}")


def test_offline_commands_and_explanations_send_nothing(project, api):
    project.add(f"stripe {api.url} --offline", WRONG)
    project.run("ringfence gateway check --offline; ringfence gateway check GET /stripe/v1/charges")
    assert api.connection_count == 0


def test_without_a_check_path_a_wrong_secret_is_a_warning(project, api):
    project.write("stripe.secret", WRONG)
    project.run(f"ringfence gateway init --preset stripe --upstream-url {api.url} >gateway.toml")
    checked = project.attempt("ringfence gateway check")
    assert checked.returncode == 0 and "is valid" not in checked.stdout and REJECTED in checked.stderr


def self_signed(project, name, options="-addext subjectAltName=IP:127.0.0.1"):
    key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
    project.run(
        f"{program('openssl', 'openssl')} req -x509 {key} -subj /CN=127.0.0.1 -out {name}.pem {options}"
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(project.directory / f"{name}.pem", project.directory / f"{name}.key")
    return context


def test_a_self_signed_server_gets_the_secret_only_if_its_certificate_is_named(project):
    api = project.api(self_signed(project, "server"))
    self_signed(project, "other")
    for option in ("", "--upstream-ca-file other.pem"):
        errors = project.fail_to_add(f"stripe {api.url} {option}")
        assert "self-signed" in errors and "--upstream-ca-file" in errors and "OtherError" not in errors
    assert api.requests == []
    project.add(f"stripe {api.url} --upstream-ca-file server.pem")
    assert "is valid" in project.run("mkdir src; cd src; ringfence gateway check")
    project.config.write_text(project.config.read_text().replace("\nca_file", "\n# ca_file"))
    assert "`ca_file`" in project.attempt("ringfence gateway check").stderr


def test_a_certificate_with_only_a_common_name_is_explained(project):
    api = project.api(self_signed(project, "server", options=""))
    assert "subjectAltName" in project.fail_to_add(f"stripe {api.url} --upstream-ca-file server.pem")
