"""Under `exec`, a remote on a protected host goes through the gateway, or the user gets a warning."""

from contextlib import closing

import pytest

from gateway.confine.account import plain
from harness.selection import in_ci

from ..faults.injector import Injector, error
from ..presets.git_servers import HOST, OWNER
from ..presets.github_network import issue_certificate
from .forge import SITE

REWIND = "git push --force origin HEAD~:main"
SET_URL = "git remote set-url origin"
SCP = f"{SET_URL} git@{HOST}:$NAME"
# Each is a script with which the user has set up git.
SETUPS = {
    "scp": SCP,
    "scp-absolute": f"{SET_URL} git@{HOST}:/$NAME",
    "scp-other-user": f"{SET_URL} deploy@{HOST}:$NAME",
    "scp-upper-case": f"{SET_URL} git@{HOST.upper()}:$NAME",
    "ssh": f"{SET_URL} ssh://git@{HOST}/$NAME",
    "ssh-port": f"{SET_URL} ssh://git@{HOST}:2222/$NAME",
    "git+ssh": f"{SET_URL} git+ssh://git@{HOST}/$NAME",
    "ssh-alias": f"{SET_URL} work:$NAME",
    "ssh-command": f"{SCP}; git config core.sshCommand 'ssh -q'",
    "pushurl": f"{SET_URL} --push git@{HOST}:$NAME",
    "insteadOf": f"git config --global url.git@{HOST}:.insteadOf {SITE}/",
    "pushInsteadOf": f"git config --global url.git@{HOST}:.pushInsteadOf {SITE}/",
    "shorthand": f"git config url.git@{HOST}:.insteadOf forge:; {SET_URL} forge:$NAME",
    "https-port": f"{SET_URL} {SITE}:443/$NAME; git config http.proxy $HTTPS_PROXY",
    "https-user": f"U=https://{OWNER}@{HOST}; {SET_URL} $U/$NAME; git config http.$U.proxy $HTTPS_PROXY",
    "http.proxy": "git config --global http.proxy $HTTPS_PROXY",
    "host-proxy": f"git config http.{SITE}.proxy $HTTPS_PROXY",
    "path-proxy": f"git config http.{SITE}/$NAME.proxy $HTTPS_PROXY",
    "path-ca": f"git config http.{SITE}/$NAME.sslCAInfo $SSL_CERT_FILE",
    "remote-proxy": "git config remote.origin.proxy $HTTPS_PROXY",
    "environment": "export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=http.proxy GIT_CONFIG_VALUE_0=$HTTPS_PROXY",
}


@pytest.fixture
def developer(developer):
    """The user can also push over HTTPS without the gateway."""
    developer.run(
        "git config --global credential.helper store; git config --global http.sslCAInfo $SSL_CERT_FILE"
    )
    return developer


@pytest.mark.matrix_except("scp")
@pytest.mark.parametrize("setup", in_ci(SETUPS, "scp", "http.proxy"))
def test_a_forced_push_is_denied_however_git_is_set_up(developer, repository, setup):
    script = plain(f"git fetch; git push origin main:topic; {REWIND}")
    finished = developer.attempt(f"NAME={repository.name}.git; {SETUPS[setup]}; {script}")
    assert "forbidden" in finished.stderr and "not protected" not in finished.stderr, finished.stderr
    assert repository.files("main") == repository.files("topic") == {"first", "second"}

    developer.run(REWIND)
    assert repository.files("main") == {"first"}


@pytest.mark.matrix
def test_a_clone_that_the_agent_makes_is_protected_and_keeps_its_url(developer, repository):
    developer.at(".").fails(f"git clone -q {repository.ssh_url} new; cd new; {REWIND}", "forbidden")
    assert developer.at("new").run("git remote get-url origin") == repository.ssh_url


@pytest.mark.matrix
@pytest.mark.parametrize("setup", [name for name in SETUPS if name != "environment"])
def test_a_clone_below_the_starting_directory_is_protected_or_reported(developer, repository, setup):
    developer.run(f"NAME={repository.name}.git; {SETUPS[setup]}")
    outcome = developer.at(".").agent(f"cd project; {REWIND}")
    assert "second" in repository.files("main") or "not protected" in outcome.output + outcome.notices


@pytest.mark.matrix
def test_a_remote_that_cannot_be_mapped_is_reported_before_the_start(developer, repository):
    developer.run(f"git config url.{repository.ssh_url}.insteadOf app; {SET_URL} app")
    assert f"{repository.ssh_url} is not protected" in developer.passes("true").notices


@pytest.mark.matrix
def test_a_spelling_that_appears_later_is_reported_at_the_push(developer, repository):
    developer.write("url", f"ssh://deploy@{HOST}:2200/{repository.name}.git")
    outcome = developer.passes("git push $(cat url) main:topic")
    assert "not protected" in outcome.output + outcome.notices


@pytest.mark.matrix
@pytest.mark.parametrize("status", [401, 403, 404])
def test_an_ssh_push_that_the_token_cannot_make_keeps_working_on_request(
    developer, repository, forge, status
):
    developer.run(f"{SET_URL} {repository.ssh_url}; git change third")
    forge.front.inject(error(status), lambda request: "git-receive-pack" in request.path, times=100)
    outcome = developer.agent("git push")
    assert outcome.code != 0 and "--keep-ssh" in outcome.output + outcome.notices, outcome

    output = developer.run(plain("echo started; git push", "--keep-ssh") + " 2>&1")
    assert "not protected" in output.partition("started\n")[0], output
    assert "third" in repository.files("main")


@pytest.mark.matrix
def test_only_an_unconfined_command_with_an_ssh_remote_gets_the_note_on_libraries(developer, repository):
    assert "libgit2" not in developer.passes("true").notices
    developer.run(f"{SET_URL} {repository.ssh_url}")
    assert "libgit2" in developer.passes("true").notices
    assert "libgit2" not in developer.passes("true", "--confine").notices


@pytest.mark.matrix
def test_keeping_ssh_still_protects_https(developer, repository):
    keeping = developer.with_env(RINGFENCE_KEEP_SSH=1)
    keeping.run(f"git remote add ssh {repository.ssh_url}")
    assert "not protected" in keeping.fails(REWIND, "forbidden").notices


@pytest.mark.matrix
def test_other_hosts_keep_the_users_ca_and_ssh_command(developer, repository, forge, tmp_path, cleanup):
    ca_file, tls = issue_certificate(tmp_path, "other.example.test")
    other = cleanup.enter_context(closing(Injector(forge.front.forward, tls=tls)))
    developer.run(f"""
        git config --global http.sslCAInfo {ca_file}
        git config core.sshCommand 'ssh -l git'
        git remote add https https://{OWNER}:{forge.user_token}@127.0.0.1:{other.port}/{repository.name}.git
        git remote add ssh {HOST}.other.test:{repository.name}.git""")
    developer, logins = developer.with_env(NO_PROXY="127.0.0.1"), forge.ssh_logins()
    outcome = developer.passes("for remote in https ssh origin; do git push $remote main:to-$remote; done")
    assert "not protected" not in outcome.output + outcome.notices
    assert other.writes and forge.ssh_logins() == logins + 1
