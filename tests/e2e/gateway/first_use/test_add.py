"""The files that `gateway add` writes, and the input that it accepts."""

from contextlib import closing

import pytest

from gateway.terminal.shell import CTRL_C, Shell

from .project import SECRET

EXISTING = """# Reviewed by Zoë
listen = "127.0.0.1:0"

[upstreams.old]
mode = "explicit"
url = "http://old.test"
routes = [{ method = "GET", path = "/a", resource = "old/a" }]  # Read-only
"""
CONFIGURATIONS = {
    "LF": EXISTING,
    "CRLF": EXISTING.replace("\n", "\r\n"),
    "BOM": f"\ufeff{EXISTING}",
    "no final newline": EXISTING.strip(),
    "trailing spaces": EXISTING.replace("\n", " \t\n"),
    "empty": "",
    "only a BOM": "\ufeff",
    "only a comment": "# Upstreams",
    "an empty table": 'listen = "127.0.0.1:0"\n[upstreams]\n',
}


def test_the_secret_is_private_and_outside_the_project(project, api):
    project.run(f"umask 0; echo {SECRET} | ringfence gateway add stripe {api.url}")
    [file] = [file for file, content in project.files().items() if SECRET.encode() in content]
    assert file == project.secret_file("stripe") and file.is_relative_to(project.home / ".local/state")
    assert [path.stat().st_mode & 0o777 for path in (file, file.parent)] == [0o600, 0o700]
    assert [request.method for request in api.requests] == ["GET"]


def test_the_state_directory_can_be_anywhere_but_in_the_repository(project, api):
    project.run("git init -q")
    inside = project.with_env(XDG_STATE_HOME=project.directory / "state")
    assert "XDG_STATE_HOME" in inside.fail_to_add(f"stripe {api.url}", code=2)
    state = project.home / 'Zoë\'s "state"'
    project.with_env(XDG_STATE_HOME=state).add(f"stripe {api.url}")
    assert project.secret_file("stripe").is_relative_to(state)


@pytest.mark.matrix_except("*ufeff*")
@pytest.mark.parametrize("form", ["{}\n", "{}\r\n", "\ufeff{}\r\n", " {} \t\n\n", "{}\u00a0"], ids=ascii)
def test_white_space_and_a_bom_are_not_part_of_the_secret(project, api, form):
    project.add(f"stripe {api.url}", form.format(SECRET))
    assert project.secret_file("stripe").read_text().strip("\n") == SECRET


@pytest.mark.parametrize(
    "secret", ["", " \r\n", f"{SECRET}\nuser: me\n"], ids=["empty", "blank", "two lines"]
)
def test_an_unusable_secret_is_not_sent(project, api, secret):
    assert "the secret" in project.fail_to_add(f"stripe {api.url}", secret, code=2)
    assert api.requests == []


@pytest.mark.matrix_except("CRLF")
@pytest.mark.parametrize("case", CONFIGURATIONS)
def test_an_existing_file_keeps_its_bytes_and_line_ends(project, api, case):
    project.config.write_bytes(before := CONFIGURATIONS[case].encode())
    project.add(f"stripe {api.url}")
    after = project.config.read_bytes()
    assert after.startswith(before) and "stripe" in project.upstreams
    assert after.count(b"\r\n") == (after.count(b"\n") if case == "CRLF" else 0)
    assert "is valid" in project.run("ringfence gateway check")


@pytest.mark.parametrize("content", [b"listen = ", EXISTING.encode("utf-16")], ids=["broken", "UTF-16"])
def test_a_file_that_cannot_be_extended_is_left_alone(project, api, content):
    project.config.write_bytes(content)
    assert "gateway.toml" in project.fail_to_add(f"stripe {api.url}", code=2)


def test_the_preset_and_the_url_may_have_any_case(project, api):
    project.add(f"GitHub 'HTTP://LocalHost:{api.port}/ '")
    assert project.upstreams["github"]["url"] == f"http://localhost:{api.port}"


@pytest.mark.matrix
def test_a_second_upstream_needs_its_own_name_and_host(project, api):
    other = project.api()
    project.add(f"stripe {api.url}")
    assert "--name" in project.fail_to_add(f"stripe {other.url}", code=2)
    assert "already serves" in project.fail_to_add(f"stripe {api.url} --name eu", code=2)
    project.fail_to_add(f"stripe {other.url} --name eu", SECRET.lower())
    project.add(f"stripe {other.url} --name eu")
    assert list(project.upstreams) == ["stripe", "eu"]
    assert "is valid" in project.run("ringfence gateway check")


def test_the_output_of_init_can_be_appended(project):
    for preset in ("stripe", "github"):
        project.write(f"{preset}.secret", SECRET)
        project.run(
            f"ringfence gateway init --preset {preset} --upstream-url https://{preset}.test >>gateway.toml"
        )
    assert "is valid" in project.run("ringfence gateway check --offline")


@pytest.mark.matrix_except("git https://me*")
@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("git", "origin"),
        ("git /srv/git/app.git", "http"),
        (f"git https://me:{SECRET}@git.test/acme/app.git", "standard input"),
        ("s3 https://s3.test", "--username"),
        ("kubernetes", "URL"),
        ("github --url https://github.test", "PRESET URL"),
        ("github --url=https://github.test", "PRESET URL"),
        ("github https://github.test --upstream-ca-file missing.pem", "--upstream-ca-file"),
    ],
)
def test_a_usage_error_has_advice(project, arguments, advice):
    assert advice in project.fail_to_add(f"{arguments} --offline", code=2)


@pytest.fixture
def prompt(project, api):
    """A terminal that echoes, in which `gateway add` waits for the secret."""
    with closing(Shell(project.prefix)) as shell:
        # Unlike the interactive shell, this one does not restore the terminal's settings itself.
        shell.enter(
            f"stty echo; sh -c 'trap : INT; ringfence gateway add stripe {api.url}; echo code $?; stty -a'"
        )
        shell.expect(r"Token or password for \S+: ")
        yield shell


def exit_code_and_echo(shell):
    return int(shell.expect(r"code (\d+)\n")[1]), shell.expect(r"\s(-?echo)\s")[1]


@pytest.mark.parametrize(("reply", "policies"), [("", 1), ("No ", 0)])
def test_a_terminal_hides_the_secret_and_offers_the_policy(project, prompt, reply, policies):
    prompt.enter(SECRET)
    prompt.expect(r"(?s)rules:.*\[Y/n\]")
    prompt.enter(reply)
    assert exit_code_and_echo(prompt) == (0, "echo") and SECRET not in prompt.screen
    assert len(list(project.home.rglob("*.yaml"))) == policies


@pytest.mark.parametrize("question", ["secret", "policy"])
def test_ctrl_c_restores_the_echo_and_leaves_no_file(project, prompt, question):
    if question == "policy":
        prompt.enter(SECRET)
        prompt.expect(r"\[Y/n\]")
    prompt.press(CTRL_C)
    assert exit_code_and_echo(prompt) == (130, "echo")
    assert project.files() == {}
