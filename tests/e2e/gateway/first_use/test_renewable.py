"""`gateway add` and `gateway check` with a program that issues the credential."""

import json
import re
from datetime import datetime, timedelta, timezone

import pytest

from gateway.credentials.plugin import CONVENTIONS, Plugin, kubeconfig, token, token_of
from harness.gateway import Reply

CONTEXT = "kubernetes --context prod"
only_aws = pytest.mark.parametrize("plugin", ["aws"], indirect=True)


@pytest.fixture(params=CONVENTIONS)
def plugin(request, tmp_path, api):
    api.default = lambda received: Reply(200 if token_of(received) == token(0) else 401, {})
    return Plugin(tmp_path / "a plugin", request.param)


@pytest.fixture
def config(project):
    (project.home / ".kube").mkdir()
    return project.home / ".kube/config"


@pytest.fixture
def arguments(plugin, api, config):
    if plugin.convention == "aws":
        return f"""s3 {api.url} --credential-process '"{plugin.program}" "a b" $HOME canary'"""
    config.write_text(plugin.kubeconfig(api.url, args=["a b", "$HOME", "canary"]))
    return CONTEXT


@pytest.mark.matrix_except("kubernetes")
def test_the_command_is_stored_as_a_secret_and_its_output_is_not_stored(project, plugin, arguments):
    assert "warning" not in project.add(arguments, "").stderr
    trials = len(plugin.pids)
    assert plugin.lines("arguments") == ["a b", "$HOME", "canary"]
    assert "canary" not in project.config.read_text()
    assert not [file for file, content in project.files().items() if b"canary-" in content]
    assert "is valid" in project.run("mkdir src; cd src; ringfence gateway check")

    plugin.offer(1)
    assert "rejected the credential" in project.attempt("ringfence gateway check").stderr
    project.run(
        f"ringfence gateway check --offline; ringfence gateway remove {next(iter(project.upstreams))}"
    )
    assert len(plugin.pids) == trials + 2
    assert not [file for file, text in project.files().items() if b"canary" in text and file.name != "config"]


@pytest.mark.matrix_except("aws-named")
@pytest.mark.parametrize("own", [[], ["AWS_PROFILE=agents"]], ids=["default", "named"])
def test_the_identity_does_not_depend_on_a_later_shell(project, plugin, arguments, own):
    project.run(f"{' '.join(own)} ringfence gateway add {arguments}")
    project.run("AWS_PROFILE=admin AWS_ACCESS_KEY_ID=admin ringfence gateway check")
    assert [line for line in plugin.lines("environment") if re.match("AWS_(PROFILE|ACCESS)", line)] == own


@only_aws
def test_a_relative_argument_does_not_depend_on_a_later_directory(project, plugin, api):
    project.add(f"s3 {api.url} --credential-process 'sh \"../../a plugin/issue\"'")
    assert "is valid" in project.run("mkdir src; cd src; ringfence gateway check")


@only_aws
def test_a_daemon_of_the_program_is_not_awaited(project, plugin, arguments, cleanup):
    (alive := plugin.directory / "alive").touch()
    cleanup.callback(alive.unlink)
    [action] = plugin.lines("action")
    plugin.set_action(f"(exec >/dev/null; while [ -e alive ]; do sleep 0.1; done) & {action}")
    assert "warning" not in project.add(arguments).stderr


@pytest.mark.matrix
@pytest.mark.parametrize("convention", CONVENTIONS)
def test_a_program_in_the_project_is_read_only_under_confinement(project, api, config, convention):
    config.write_text(Plugin(project.directory / "tools", convention).kubeconfig(api.url))
    source = f"s3 {api.url} --credential-process tools/issue" if convention == "aws" else CONTEXT
    project.add(f"{source} --offline")
    project.up()
    writable = project.run("ringfence exec --confine -- find tools -writable").split()
    assert "tools/starts" in writable and "tools/issue" not in writable


@pytest.mark.matrix
@only_aws
def test_an_expiry_is_read_in_each_usual_format(project, plugin, arguments):
    # Go prints this for a time that is not set.
    plugin.offer(0, "0001-01-01T00:00:00Z")
    project.add(arguments)

    for layout, zone_hours in [
        ("%Y-%m-%dT%H:%M:%S%z", 0),
        ("%Y-%m-%dT%H:%M:%S.%f%z", -7),
        ("%Y-%m-%d %H:%M:%S+02:00", 2),
        ("%Y-%m-%dT%H:%M:%SUTC", 0),
        ("%Y-%m-%d %H:%M:%S UTC", 0),
        ("%Y%m%dT%H%M%SZ", 0),
        ("%a, %d %b %Y %H:%M:%S GMT", 0),
    ]:
        now = datetime.now(timezone(timedelta(hours=zone_hours)))
        for minutes, verdict in [(30, "is valid"), (-30, "already expired")]:
            plugin.offer(0, (now + timedelta(minutes=minutes)).strftime(layout))
            assert verdict in project.attempt("ringfence gateway check 2>&1").stdout, layout


@pytest.mark.matrix_except("aws")
def test_unusable_output_is_explained_and_not_quoted(project, plugin, arguments, api):
    for expiry, cause in [(-60, "already expired"), ("tomorrow", "RFC 3339")]:
        plugin.offer(0, expiry)
        assert cause in project.fail_to_add(arguments)

    other_version = json.dumps({"Version": 2, "AccessKeyId": "id", "SecretAccessKey": "canary"})
    for action, cause in [
        ("echo canary", "did not print JSON"),
        (f"echo '{other_version}'", "`Version` 1" if plugin.convention == "aws" else "`status.token`"),
        ("echo canary; echo sign in again >&2; exit 3", "sign in again"),
    ]:
        plugin.set_action(action)
        assert cause in project.fail_to_add(arguments)

    plugin.program.unlink()
    assert str(plugin.program) in project.fail_to_add(arguments)
    assert api.requests == []


@pytest.mark.parametrize("plugin", ["kubernetes"], indirect=True)
def test_a_kubernetes_plugin_gets_its_variables_and_its_cluster(project, plugin, api, config):
    variables = [{"name": "AWS_PROFILE", "value": "own"}]
    config.write_text(plugin.kubeconfig(api.url, env=variables, provideClusterInfo=True))
    project.add(CONTEXT)
    environment = dict(line.split("=", 1) for line in plugin.lines("environment"))
    spec = json.loads(environment["KUBERNETES_EXEC_INFO"])["spec"]
    assert (environment["AWS_PROFILE"], spec["interactive"], spec["cluster"]["server"]) == (
        "own",
        False,
        api.url,
    )


@pytest.mark.matrix
def test_wrong_options_are_named(project, api):
    for arguments, cause in [
        (f"s3 {api.url} --credential-process ''", "empty"),
        (f"s3 {api.url} --credential-process '\"canary'", "open quote"),
        (f"s3 {api.url} --credential-process true --username id", "--username"),
        (f"stripe {api.url} --credential-process true", "only s3"),
        (f"stripe {api.url} --keep-env HOME", "--keep-env needs"),
        (f"{CONTEXT} {api.url}", "--context"),
        (CONTEXT, 'no context "prod"'),
    ]:
        assert cause in project.fail_to_add(arguments, code=2)


@pytest.mark.matrix
def test_a_context_that_cannot_be_followed_is_rejected(project, api, config):
    for user, cluster, cause in [
        ({}, {}, "no credential"),
        ({"token": "canary", "as": "viewer"}, {}, "impersonation"),
        ({"token": "canary"}, {"insecure-skip-tls-verify": True}, "certificate-authority"),
        ({"exec": {"command": "true", "interactiveMode": "Always"}}, {}, "terminal"),
        ({"exec": {"command": "true", "args": [1]}}, {}, "quote them"),
        ({"exec": {"command": "true", "args": "--role viewer"}}, {}, "list"),
    ]:
        config.write_text(kubeconfig(api.url, user, cluster))
        assert cause in project.fail_to_add(CONTEXT, code=2)


def test_contradictory_settings_are_rejected(project, api):
    project.write("kubeconfig", kubeconfig(f"{api.url}/other", {"token": "canary-Qx7Zp9kLm4"}))
    aws = 'type = "aws_sigv4", region = "eu-west-1", service = "s3"'
    for preset, auth, cause in [
        ("s3", f"{aws}, credential_process = []", "or `credential_process`"),
        ("s3", f'{aws}, credential_process = ["true"], secret_file = "kubeconfig"', "replaces the files"),
        (
            "kubernetes",
            'type = "kubeconfig", secret_file = "kubeconfig", context = "prod"',
            "/other; set `url`",
        ),
    ]:
        table = f'[upstreams.a]\npreset = "{preset}"\nurl = "{api.url}"\nauth = {{ {auth} }}'
        project.config.write_text(f'listen = "127.0.0.1:0"\n{table}')
        checked = project.attempt("ringfence gateway check")
        assert checked.returncode != 0 and cause in checked.stderr
    assert api.requests == []
