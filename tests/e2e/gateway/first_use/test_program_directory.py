"""A stored program keeps the identity that the directory of `gateway add` gave it, or the user is told."""

import re

import pytest

from gateway.credentials.plugin import CONVENTIONS, Plugin, token_of
from harness.gateway import Reply
from harness.selection import in_ci

WRITE = "echo role=limited >"
LOAD = "[ ! -e {0} ] || . ./{0}"
REPOSITORY = "git init -q ..; git config cloud.role limited"
ASK_GIT = "role=$(git config cloud.role || echo owner)"
# A script that prepares `~/tree/sub`, and the code with which the program finds its role there.
FILES = {
    "dotenv": (f"{WRITE}.env", LOAD.format(".env")),
    "required": (f"{WRITE}account", ". ./account"),
    "above": (f"{WRITE}../.env", LOAD.format("../.env")),
    "below": (f"mkdir -p a/b; {WRITE}a/b/account", LOAD.format("a/b/account")),
    "link": (f"{WRITE}../account; ln -s ../account .env", LOAD.format(".env")),
    "linked-directory": (f"mkdir own; {WRITE}own/account; ln -s own link", LOAD.format("link/account")),
    "unrelated-variable": (f"{WRITE}.env; export PYTHONPATH=.", LOAD.format(".env")),
    "unrelated-file": (f"{WRITE}.env; touch a.yaml; export COMPOSE_FILE=a.yaml", LOAD.format(".env")),
    "message": (f"{WRITE}.env", f"echo loading $PWD/.env >&2; {LOAD.format('.env')}"),
    # To a watch, a read by the absolute path looks like that of another process.
    "other-reader": (f"{WRITE}.env", f"cat ~/tree/sub/.env >/dev/null 2>&1; {LOAD.format('.env')}"),
}
# Copies of files cannot reproduce these.
PLACES = {
    "path": (f"{WRITE}~/.account", '[ "$PWD" != ~/tree/sub ] || . ~/.account'),
    "trusted-path": (f"{WRITE}.env", 'cksum .env >/dev/null; [ "$PWD" != ~/tree/sub ] || . ./.env'),
    "complaint": (":", '[ "$PWD" = ~/tree/sub ] && role=limited || echo not trusted >&2'),
    "git": (REPOSITORY, ASK_GIT),
    "worktree": (f"{REPOSITORY}; git commit -qm a --allow-empty; git worktree add -q ~/b; cd ~/b", ASK_GIT),
    "large": (f"{WRITE}.env; head -c 2000000 /dev/zero | tr '\\0' '#' >>.env", LOAD.format(".env")),
}


class Site:
    """A program whose credential names its role and, like most real ones, differs in each run."""

    def __init__(self, project, api, plugin):
        self.project, self.api, self.plugin = project, api, plugin
        api.default = Reply(200, {})

    def add(self, prepare, select):
        [action] = self.plugin.lines("action")
        mark = 'sed -E "s/ASIA|canary-token-/&$role$serial/g"'
        self.plugin.program.write_text(f"#!/bin/sh\nrole=owner serial=$$\n{select}\n{action} | {mark}\n")
        self.project.write("kubeconfig", self.plugin.kubeconfig(self.api.url))
        source = {
            "aws": f"s3 {self.api.url} --credential-process {self.plugin.program}",
            "kubernetes": "kubernetes --context prod",
        }[self.plugin.convention]
        return self.project.attempt(f"""
            export KUBECONFIG=$PWD/kubeconfig; mkdir -p ~/tree/sub; cd ~/tree/sub; {prepare}
            ringfence gateway add {source} --name cloud --config {self.project.config}""")

    def copies(self):
        return [file for file in self.project.home.glob(".local/state/**/*.files/**/*") if file.is_file()]


@pytest.fixture(params=in_ci(CONVENTIONS, "kubernetes"))
def site(request, project, api, tmp_path):
    return Site(project, api, Plugin(tmp_path / "plugin", request.param))


@pytest.mark.matrix_except("kubernetes-unrelated-file")
@pytest.mark.parametrize("case", FILES)
def test_a_file_keeps_selecting_the_identity_after_its_directory_is_removed(site, project, api, case):
    added = site.add(*FILES[case])
    assert added.returncode == 0, added.stderr

    assert "is valid" in project.run("rm -rf ~/tree; ringfence gateway check")
    assert ["limited" in token_of(request) for request in api.requests] == [True, True]
    assert "private copy" in added.stderr
    assert {copy.parent.stat().st_mode & 0o777 for copy in site.copies()} == {0o700}

    project.run("ringfence gateway remove cloud")
    assert not site.copies()


@pytest.mark.matrix
def test_a_stored_variable_with_a_relative_path_keeps_the_program_in_its_directory(site, project, api):
    added = site.add(f"{WRITE}account; export AWS_CONFIG_FILE=account", ". ./$AWS_CONFIG_FILE")
    assert added.returncode == 0 and "runs in this directory" in added.stderr

    project.run("echo role=edited >~/tree/sub/account; ringfence gateway check")
    assert "edited" in token_of(api.requests[-1])


@pytest.mark.parametrize("case", in_ci(PLACES, "git"))
def test_an_identity_that_the_trials_cannot_confirm_gets_a_warning(site, case):
    added = site.add(*PLACES[case])
    assert added.returncode == 0 and re.search("warning: .*identity", added.stderr), added.stderr
    assert "canary" not in added.stderr


@pytest.mark.parametrize("case", in_ci(PLACES, "trusted-path"))
def test_a_program_that_prints_another_credential_elsewhere_is_refused(site, project, api, case):
    prepare, select = PLACES[case]
    added = site.add(prepare, f"{select}; serial=0")
    assert added.returncode == 1 and "another identity" in added.stderr and "canary" not in added.stderr
    assert not (api.requests or site.copies() or project.config.exists())


def test_a_program_that_prints_the_same_credential_elsewhere_is_accepted(site):
    added = site.add(REPOSITORY, f"{ASK_GIT}; role=limited serial=0")
    assert added.returncode == 0 and not site.copies(), added.stderr


def test_a_program_that_fails_only_here_gets_a_warning(site):
    added = site.add("echo 'echo sign in >&2; exit 1' >.env", LOAD.format(".env"))
    assert added.returncode == 0 and re.search("warning: .*sign in.*identity", added.stderr)


@pytest.mark.matrix
def test_files_that_do_not_depend_on_the_directory_are_not_copied(site, project, api):
    added = site.add(f"{WRITE}.env; {WRITE}~/.account", ". ~/.account; [ -e ~/.once ] || : >~/.once")
    assert added.returncode == 0 and "warning" not in added.stderr and not site.copies()

    project.run("rm -r ~/tree; echo role=rotated >~/.account; ringfence gateway check")
    assert "rotated" in token_of(api.requests[-1])
