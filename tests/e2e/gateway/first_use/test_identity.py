"""A stored program gets the identity of `gateway add`, whichever shell has started the gateway."""

import pytest

from gateway.confine.account import CURL, plain
from gateway.credentials.plugin import CONVENTIONS, Plugin
from harness.gateway import Reply
from harness.selection import in_ci

LIMITED = {
    "AWS_ROLE_ARN": "limited",
    "AWS_WEB_IDENTITY_TOKEN_FILE": "/run/limited",
    "AWS_SECRET_ACCESS_KEY": "canary-key-of-the-shell",
    "GOOGLE_APPLICATION_CREDENTIALS": "/run/limited.json",
    "AZURE_CLIENT_ID": "limited",
    "OWN_TOOL_ACCOUNT": "a 'b' \"c\" $HOME \\ é=",
    "OWN_TOOL_EMPTY": "",
}
OWNER = {"AWS_ROLE_ARN": "owner", "AZURE_CLIENT_SECRET": "owner", "OWN_TOOL_ACCOUNT": "owner"}
KEEP = "--keep-env OWN_TOOL_ACCOUNT --keep-env OWN_TOOL_EMPTY"
EARLIER_RELEASE = "was added by an earlier release"


@pytest.fixture
def api(newcomer):
    api = newcomer.api()
    api.default = Reply(200, {})
    return api


@pytest.fixture(params=in_ci(CONVENTIONS, "kubernetes"))
def plugin(request, tmp_path):
    return Plugin(tmp_path / "plugin", request.param)


@pytest.fixture
def arguments(newcomer, plugin, api):
    if plugin.convention == "aws":
        return f"s3 {api.url} --name cloud --credential-process {plugin.program}"
    newcomer.write("~/.kube/config", plugin.kubeconfig(api.url))
    return "kubernetes --name cloud --context prod"


def test_a_running_gateway_uses_the_identity_that_was_added(newcomer, plugin, api, arguments):
    newcomer.with_env(**OWNER).add(f"stripe {newcomer.api().url} --global")
    assert newcomer.background()
    shell = newcomer.with_env(**LIMITED, RINGFENCE_KEEP_SSH=1, TMPDIR=newcomer.home)
    added = shell.add(f"{arguments} {KEEP} --global --offline")

    newcomer.run(plain(f"{CURL} {api.url}/version"))
    seen = dict(line.split("=", 1) for line in plugin.lines("environment"))
    assert {name: seen.get(name) for name in LIMITED} == LIMITED
    assert "owner" not in seen.values()
    assert not [name for name in seen if name.startswith(("RINGFENCE_", "TMPDIR"))]
    assert all(name in added.stderr for name in ("PATH", *LIMITED)) and "warning" not in added.stderr

    secret = LIMITED["AWS_SECRET_ACCESS_KEY"].encode()
    [file] = [file for file, content in newcomer.files().items() if secret in content]
    assert file.stat().st_mode & 0o077 == 0
    assert EARLIER_RELEASE not in newcomer.attempt("ringfence doctor").stdout


@pytest.mark.matrix
def test_other_variables_are_not_stored_and_come_from_the_gateway(newcomer, plugin, arguments):
    names = ("OPENAI_API_KEY", "AZURE_API_KEY", "SSH_AUTH_SOCK", "VAULT_TOKEN")
    added = newcomer.with_env(**dict.fromkeys(names, "canary-first-login")).add(arguments)
    assert not [file for file, content in newcomer.files().items() if b"first-login" in content]
    assert "gateway's own environment" in added.stderr and "--keep-env" in added.stderr

    newcomer.run("SSH_AUTH_SOCK=next VAULT_TOKEN=next ringfence gateway check")
    assert {"SSH_AUTH_SOCK=next", "VAULT_TOKEN=next"} <= set(plugin.lines("environment"))


@pytest.mark.matrix
def test_a_session_token_gets_a_warning(newcomer, arguments):
    errors = newcomer.with_env(AWS_SESSION_TOKEN="canary-session").add(arguments).stderr
    assert "warning" in errors and "AWS_SESSION_TOKEN" in errors


@pytest.mark.matrix
def test_a_dotenv_file_gets_a_warning_if_the_program_is_not_tried(newcomer, arguments):
    newcomer.run("echo AWS_PROFILE=limited >.env")
    assert "will not find the .env" in newcomer.add(f"{arguments} --offline").stderr


@pytest.mark.matrix
def test_a_value_that_cannot_be_stored_is_refused(newcomer, plugin, arguments):
    shell = newcomer.with_env(BINARY="canary\udcff")
    for name, cause in [("BINARY", "BINARY"), ("MISSPELLED", "MISSPELLED"), ("A=canary", "only the name")]:
        assert cause in shell.fail_to_add(f"{arguments} --keep-env {name}", code=2)
    assert not plugin.pids
    shell.add(arguments)


@pytest.mark.matrix
def test_a_large_value_with_control_characters_is_stored(newcomer, plugin, arguments):
    value = "first\r\n\x1b[1m\x7f\x85\u2028 second=' # \n" + "x" * 70_000
    newcomer.with_env(AWS_PROFILE=value).add(arguments)
    assert f"AWS_PROFILE={value}\n".encode() in (plugin.directory / "environment").read_bytes()


@pytest.mark.matrix
def test_a_word_that_also_names_a_directory_does_not_tie_the_program_to_it(newcomer, arguments):
    newcomer.run(
        f"mkdir -p ~/tree/test; cd ~/tree; AWS_PROFILE=test ringfence gateway add {arguments} --global"
    )
    assert "is valid" in newcomer.run("rm -r ~/tree; ringfence gateway check --global")


@pytest.mark.matrix
def test_a_confined_command_cannot_edit_a_file_that_a_variable_names(newcomer, arguments):
    newcomer.run(f"touch aws.ini; AWS_CONFIG_FILE=$PWD/aws.ini ringfence gateway add {arguments} --global")
    newcomer.only_unconfined("echo >>aws.ini")


@pytest.mark.matrix
def test_doctor_warns_of_a_program_that_an_earlier_release_has_stored(newcomer, plugin, api, arguments):
    newcomer.add(f"{arguments} --global")
    auth = newcomer.upstreams["cloud"]["auth"]
    code = f"unset AWS_PROFILE\nunset AWS_SESSION_TOKEN\ncd / && exec {plugin.program}\n"
    if plugin.convention == "aws":
        newcomer.write(auth["credential_process"][1], code)
    else:
        newcomer.write(auth["secret_file"], plugin.kubeconfig(api.url, command="/bin/sh", args=["-c", code]))

    assert f"`cloud` {EARLIER_RELEASE}" in newcomer.run("ringfence doctor")
    newcomer.add(f"{arguments} --global --replace")
    assert EARLIER_RELEASE not in newcomer.run("ringfence doctor")


@pytest.mark.matrix
def test_a_replaced_program_keeps_the_variable_that_selects_its_identity(newcomer, plugin, arguments):
    def role():
        newcomer.run("VAULT_ROLE=owner ringfence gateway check")
        return dict(line.split("=", 1) for line in plugin.lines("environment"))["VAULT_ROLE"]

    newcomer.with_env(VAULT_ROLE="agent").add(f"{arguments} --keep-env VAULT_ROLE")
    assert "--keep-env" in newcomer.fail_to_add(f"{arguments} --replace", code=2)
    assert role() == "agent"

    newcomer.with_env(VAULT_ROLE="reader").add(f"{arguments} --replace")
    assert role() == "reader"
    newcomer.add(f"{arguments} --replace --keep-env PATH")
    assert role() == "owner"
