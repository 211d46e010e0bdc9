"""For another host, git behaves the same with and without `exec`, whatever the source of its settings."""

from contextlib import closing
from dataclasses import dataclass

import pytest

from gateway.confine.account import plain
from harness.gateway import Reply

from ..faults.injector import Injector
from ..presets.git_servers import HOST, OWNER
from ..presets.github_network import issue_certificate
from .developer import CONFINE, USE_LFS
from .forge import SITE

pytestmark = pytest.mark.matrix

OTHER_HOST = "other.example.test"
CLONE = "git clone -q $SEED app; git -C app remote set-url origin $URL"
ENTER = f"{CLONE}; cd app"
DOWNLOAD = "git clone -q $URL app; cd app"
NUMBERED = "export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=$KEY GIT_CONFIG_VALUE_0=$VALUE"
INCLUDE = 'git config -f $PWD.inc $KEY $VALUE; git config --global "includeIf.%s.path" $PWD.inc'
WORK = "git fetch -q; git push --porcelain origin main:$SIDE"
# Commands that list the variables which other software removes before it runs git.
DROPPED = {
    "hook": "git rev-parse --local-env-vars",
    "pre-commit": "env | grep -o '^GIT_[A-Z0-9_]*' | grep -vxE 'GIT_(EXEC_PATH|SSH|SSH_COMMAND|SSL_CAINFO)'",
    "secrets": "env | grep -oE '^[A-Z_]*(KEY|SECRET|TOKEN)[A-Z0-9_]*'",
}


@dataclass(frozen=True)
class Source:
    """Two scripts that set `$KEY` to `$VALUE` and enter a clone. `exec` starts between them."""

    before: str = ":"
    within: str = ":"


SOURCES = {
    "system": Source(
        "export GIT_CONFIG_NOSYSTEM=0 GIT_CONFIG_SYSTEM=$PWD.system; git config -f $PWD.system $KEY $VALUE",
        DOWNLOAD,
    ),
    "global": Source("git config --global $KEY $VALUE", DOWNLOAD),
    "local": Source(f"{ENTER}; git config $KEY $VALUE"),
    "worktree": Source(
        f"""{ENTER}; git config extensions.worktreeConfig true
        git worktree add -q ../tree; git -C ../tree config --worktree $KEY $VALUE""",
        "cd ../tree",
    ),
    "includeIf-gitdir": Source(INCLUDE % "gitdir:$PWD/", DOWNLOAD),
    "includeIf-remote": Source(INCLUDE % "hasconfig:remote.*.url:$URL", DOWNLOAD),
    "clone-below": Source(f"{CLONE}; git -C app config $KEY $VALUE", "cd app"),
    "clone-c": Source(within="git clone -q -c $KEY=$VALUE $URL app; cd app"),
    "git-c": Source(ENTER, 'git() { command git -c $KEY=$VALUE "$@"; }'),
    "git-c-over-global": Source(
        f"{ENTER}; git config --global $KEY /absent", 'git() { command git -c $KEY=$VALUE "$@"; }'
    ),
    "config-env": Source(ENTER, 'git() { command git --config-env $KEY=VALUE "$@"; }'),
    "set-later": Source(ENTER, "git config $KEY $VALUE"),
    "numbered": Source(NUMBERED, DOWNLOAD),
    "numbered-later": Source(ENTER, NUMBERED),
    "variable-later": Source(ENTER, "export $VARIABLE=$VALUE"),
    "reset-path": Source(f"{CLONE}; git -C app config $KEY $VALUE", "cd app; PATH=~/bin:/usr/bin:/bin"),
    "variable-over-local": Source(f"{ENTER}; git config $KEY /absent; export $VARIABLE=$VALUE"),
}


@pytest.fixture
def over_https(developer, repository, forge, tmp_path, cleanup):
    """The user of a host whose CA is only in `$VALUE`."""
    ca_file, tls = issue_certificate(tmp_path, OTHER_HOST)
    other = cleanup.enter_context(closing(Injector(forge.front.forward, tls=tls)))
    url = f"https://{OWNER}:{forge.user_token}@127.0.0.1:{other.port}/{repository.name}.git"
    return developer.with_env(
        URL=url, KEY="http.sslCAInfo", VARIABLE="GIT_SSL_CAINFO", VALUE=ca_file, NO_PROXY="127.0.0.1"
    )


@pytest.fixture
def over_ssh(developer, repository):
    """The user of an SSH command that prints its arguments."""
    developer.write("~/own/ssh", '#!/bin/sh\necho "own ssh: $*" >&2\nexec ssh "$@"\n')
    (command := developer.home / "own/ssh").chmod(0o700)
    url = f"git@{OTHER_HOST}:{repository.name}.git"
    return developer.with_env(URL=url, KEY="core.sshCommand", VARIABLE="GIT_SSH_COMMAND", VALUE=command)


def compare(user, repository, source):
    """Fetch and push directly and under `exec`, and return the output that both must give."""

    def observe(side, command):
        own = user.with_env(SIDE=side, SEED=repository.path, GIT_CONFIG_GLOBAL=user.home / f"{side}.global")
        output = own.run(f"mkdir ~/{side}; cd ~/{side}; {source.before}; {command}")
        return output.replace(side, "SIDE"), repository.refs()[side]

    script = f"exec 2>&1; {source.within}; {WORK}"
    expected = observe("alone", script)

    # Only the gateway has a credential for the protected host, which must work with the same settings.
    assert observe("ringed", plain(f"{script}; git ls-remote {repository.url} >/dev/null")) == expected
    return expected[0]


@pytest.mark.parametrize("source", SOURCES)
def test_the_users_ca_is_trusted(over_https, repository, source):
    compare(over_https, repository, SOURCES[source])


@pytest.mark.parametrize("source", SOURCES)
def test_the_users_ssh_command_runs(over_ssh, repository, source):
    assert "own ssh" in compare(over_ssh, repository, SOURCES[source])


@pytest.mark.parametrize(
    "source",
    [
        pytest.param(Source(f"{ENTER}; export GIT_SSH=$VALUE"), id="before"),
        pytest.param(Source(ENTER, "export GIT_SSH=$VALUE"), id="later"),
        pytest.param(Source("export GIT_SSH=/absent", SOURCES["clone-c"].within), id="outranked"),
    ],
)
def test_git_ssh_keeps_its_rank(over_ssh, repository, source):
    assert "own ssh" in compare(over_ssh, repository, source)


def test_a_host_with_an_unknown_ca_stays_untrusted(over_https):
    over_https.fails("git ls-remote $URL", "certificate")


@pytest.mark.parametrize("names", DROPPED)
def test_a_tool_that_drops_variables_still_reaches_the_protected_host(developer, forge, names):
    script = f"unset $({DROPPED[names]}); git fetch"
    developer.passes(script)
    developer.run(f"git config --global http.sslCAInfo {forge.ca_file}")
    developer.passes(script)


def test_the_protected_host_works_with_a_later_ca_for_it(developer, forge):
    developer.passes(f"git config http.{SITE}/{OWNER}.sslCAInfo {forge.ca_file}; git fetch")


@pytest.mark.parametrize("source", SOURCES)
def test_the_users_directory_of_cas_is_trusted(over_https, repository, source):
    over_https.run("mkdir ~/cas; cp $VALUE ~/cas/own.pem; openssl rehash ~/cas")
    user = over_https.with_env(KEY="http.sslCAPath", VARIABLE="GIT_SSL_CAPATH", VALUE=over_https.home / "cas")
    compare(user, repository, SOURCES[source])


def test_a_nested_exec_reaches_both_hosts(over_ssh):
    over_ssh.passes(plain("git ls-remote $URL; git fetch"))


def test_lfs_runs_the_users_ssh_command(over_ssh):
    over_ssh.write("~/own/ssh", '#!/bin/sh\necho "$*" >>~/calls; exit 1\n')
    over_ssh.run("git remote set-url origin $URL; git config $KEY $VALUE; git config lfs.ssh.retries 0")
    for command in ("git lfs locks", plain("git lfs locks")):
        over_ssh.attempt(command)
        assert "git-lfs-authenticate" in over_ssh.run("cat ~/calls; rm ~/calls")


def test_a_redirect_to_the_protected_host_works(developer, repository, forge):
    other = developer.api()
    other.default = lambda request: Reply(302, headers={"Location": SITE + request.path})
    for options in ("", f"-c http.sslCAInfo={forge.ca_file}"):
        developer.passes(f"git {options} ls-remote {other.url}/{repository.name}.git")


def test_a_ca_is_trusted_only_by_the_command_that_names_it(over_https):
    over_https.fails("git -c $KEY=$VALUE ls-remote $URL || exit 0; git ls-remote $URL", "certificate")


def test_a_missing_ca_file_fails_only_for_other_hosts(over_https):
    over_https.passes("git -c $KEY=/absent fetch")
    over_https.fails("git -c $KEY=/absent ls-remote $URL", "CA")


def test_a_nested_exec_keeps_a_later_ca(over_https):
    over_https.passes(plain("git config $KEY $VALUE; git ls-remote $URL; git fetch"))


def test_lfs_trusts_a_later_ca_of_another_host(over_https):
    over_https.run(f"{USE_LFS}; git remote set-url origin $URL")
    over_https.fails("git lfs locks", "certificate")
    over_https.passes("git -c $KEY=$VALUE lfs locks")


def test_a_confined_command_keeps_a_ca_that_it_can_read(over_https):
    over_https.run("cp $VALUE own.pem")
    options = f"{CONFINE} --env URL --host {over_https.env['URL'].split('@')[1].split('/')[0]}"
    over_https.fails("git ls-remote $URL", "certificate", options)
    over_https.passes("git config http.sslCAInfo own.pem; git ls-remote $URL; git fetch", options)


def test_a_confined_command_keeps_its_ssh_command(developer):
    developer.fails(f"git -c core.sshCommand='echo own ssh >&2' ls-remote {OTHER_HOST}:a", "own ssh", CONFINE)


@pytest.mark.parametrize(
    "prepare", [":", "git config core.sshCommand 'ssh -q'", "export GIT_SSH_COMMAND=ssh"]
)
def test_an_unprotected_push_gets_one_warning_with_any_ssh_command(developer, repository, prepare):
    developer.write("url", f"ssh://deploy@{HOST}:2200/{repository.name}.git")
    output = developer.run(f"{prepare}; {plain('git push $(cat url) main:topic')} 2>&1")
    assert output.count("not protected") == 1
