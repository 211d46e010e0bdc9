"""The user's git settings apply, except for those that hold a secret."""

import shutil

import pytest

from gateway.real.support import program

from .account import confined, plain

COMMIT = "git commit -q --allow-empty -m second"
SECRET_SETTINGS = """
[credential]
helper = "!echo password=canary"
[http]
extraHeader = Authorization: Bearer canary
proxy = http://zoe:canary@proxy.test
[url "https://canary@git.test/"]
insteadOf = https://git.test/
[remote "backup"]
url = https://zoe:canary@git.test/app
[lfs]
url = https://zoe:canary@git.test/lfs
[sendemail]
smtpPass = canary
[github]
token = canary
[alias]
publish = !KEY=canary ./publish
get = -c http.extraHeader='Authorization: Bearer canary' fetch
[core]
sshCommand = sshpass -p canary ssh
[user]
password = canary
[tool]
key = canary
"""

pytestmark = pytest.mark.usefixtures("repository")


@pytest.fixture
def with_lfs(account):
    """The user with git-lfs in `~/bin`, and a new file that it tracks."""
    account.run("mkdir ~/bin")
    shutil.copy(program("git-lfs", "git_clients"), account.home / "bin")
    account = account.with_env(PATH=f"{account.home}/bin:{account.env['PATH']}")
    account.run("git lfs install --skip-repo; git lfs track '*.bin'; echo content >large.bin")
    return account


@pytest.mark.matrix
def test_an_lfs_file_is_committed_as_a_pointer_or_not_at_all(with_lfs):
    assert "git-lfs" in with_lfs.blocked("git add large.bin")
    with_lfs.run(confined(f"git add .; {COMMIT}; rm large.bin; git checkout large.bin", "--read ~/bin"))
    assert "oid sha256:" in with_lfs.run("git cat-file blob HEAD:large.bin")
    assert with_lfs.run("cat large.bin") == "content"


@pytest.mark.matrix
def test_a_push_has_the_lfs_files_even_before_their_hook_is_installed(with_lfs):
    with_lfs.run(
        "rm .git/hooks/pre-push; git init --bare ~/remote; git remote add origin file://$HOME/remote"
    )
    with_lfs.run(confined(f"git add .; {COMMIT}; git push origin main", "--read ~/bin --write ~/remote"))
    assert with_lfs.run("cat ~/remote/lfs/objects/*/*/*") == "content"


def test_an_optional_filter_is_not_skipped_because_its_program_is_hidden(account):
    account.write("~/bin/scrub", "#!/bin/sh\nsed s/private/removed/")
    account.run("chmod +x ~/bin/scrub; git config --global filter.scrub.clean ~/bin/scrub")
    account.run("echo 'notes filter=scrub' >.gitattributes; echo private >notes")
    assert "scrub" in account.blocked("git add notes")
    script = "git add notes; rm notes; git checkout notes; cat notes"
    assert account.run(confined(script, "--read ~/bin")) == "removed"


@pytest.mark.matrix
def test_a_commit_is_signed_or_fails(account):
    account.run("""
        mkdir ~/keys; ssh-keygen -qt ed25519 -N '' -f ~/keys/signing
        echo "zoe@example.test $(cat ~/keys/signing.pub)" >~/signers
        git config --global gpg.format ssh; git config --global user.signingKey ~/keys/signing
        git config --global commit.gpgSign true""")
    assert "failed to write commit" in account.blocked(COMMIT)
    account.run(confined(COMMIT, "--read ~/keys"))
    assert account.run("git -c gpg.ssh.allowedSignersFile=~/signers log --format=%G?").split() == ["G", "N"]


def test_secrets_are_not_carried_over(account):
    account.write("~/.gitconfig", SECRET_SETTINGS)
    script = "git config --list; env; cat ~/.gitconfig || true"
    assert "canary" in account.run(plain(script))
    assert [line for line in account.run(confined(script)).splitlines() if "canary" in line] == []


@pytest.mark.matrix
def test_values_keep_their_spelling_and_their_precedence(account):
    account.write("~/system", "[pull]\nff = only\n[merge]\nff = true\n")
    account.write("~/.config/git/config", "[tag]\ngpgSign = yes\n")
    account.write("~/work", "[user]\nemail = work@example.test\n")
    account.write(
        "~/.gitconfig",
        r"""
        [user]
        email = home@example.test
        [includeIf "gitdir:~/project/"]
        path = work
        [merge]
        ff = false
        [commit]
        gpgSign
        [push]
        default = current
        [diff "My.é \"x\""]
        xfuncname = " ^\\s\"#;\ta\nb"
        """,
    )
    account.run("git config push.default nothing")
    account = account.with_env(GIT_CONFIG_SYSTEM=account.home / "system")
    script = """
        for name in pull.ff tag.gpgSign merge.ff user.email push.default; do git config $name; done
        git config --bool commit.gpgSign; git config --get-regexp xfuncname"""
    assert account.run(confined(script)) == account.run(script)


@pytest.mark.matrix
@pytest.mark.parametrize(
    "prepare",
    [
        "mkdir -p ~/.config/git; mv ~/attributes ~/.config/git",
        "git config --global core.attributesFile '~/attributes'",
    ],
)
def test_the_global_attributes_apply(account, prepare):
    account.run(f"echo '*.bin filter=lfs' >~/attributes; {prepare}")
    assert account.run(confined("git check-attr filter a.bin")) == "a.bin: filter: lfs"
