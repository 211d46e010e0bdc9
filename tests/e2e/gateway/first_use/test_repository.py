"""`gateway add`, `up` and `exec` protect a repository."""

import json
import shutil

import pytest

from docs.pages import blocks
from gateway.confine.account import CURL
from gateway.presets.git_servers import OWNER, Gitea
from gateway.real.gitea import create_token
from gateway.real.support import on_free_port
from gateway.real.test_gitea import gitea  # noqa: F401

from .project import SECRET

GIT = "ringfence exec -- git"


def assert_main_is_protected(project):
    project.run(f"{GIT} push -u origin main; git commit --allow-empty -m second; {GIT} push")
    pushed = project.run("git rev-parse HEAD")
    project.run(f"{GIT} push origin main:agent/fix; git commit --amend --allow-empty -m rewritten")
    for arguments in ("--force", "origin :main"):
        rejected = project.attempt(f"{GIT} push {arguments}")
        assert rejected.returncode != 0 and "forbidden" in rejected.stderr, rejected.stderr
    assert project.run(f"{GIT} ls-remote origin main").split()[0] == pushed
    project.run(f"{GIT} push --force origin main:agent/fix")


def test_the_commands_of_the_readme(newcomer, git_server):
    add, start = blocks("../README.md", "sh")[-1].splitlines()
    git_server.create("readme")
    origin = f"{git_server.url.replace('//', f'//{OWNER}@')}/{OWNER}/readme.git"
    newcomer.run(f"git init -qb main; git commit --allow-empty -m first; git remote add origin {origin}")

    newcomer.run(f"echo {git_server.password} | {add}")
    newcomer.run(start.replace("my-agent", "git push origin main"))
    newcomer.assert_protected()


@pytest.mark.matrix
def test_a_force_push_is_rejected_and_other_pushes_pass(running):
    assert_main_is_protected(running)


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["Mixed.Case", "group/nested"])
def test_other_repository_paths_are_protected(project, git_server, name):
    project.add_repository(git_server, name)
    project.up()
    assert_main_is_protected(project)


@pytest.mark.long
def test_gitea(project, gitea):  # noqa: F811
    server = Gitea(gitea, create_token(gitea, "push", "write:repository"))
    gitea.post("/api/v1/user/repos", json={"name": "public"}).raise_for_status()
    for secret in (SECRET, create_token(gitea, "fetch", "read:repository")):
        assert "credential" in project.fail_to_add(f"git {server.url}/acme/public.git", secret)
    project.add_repository(server)
    project.up()
    assert_main_is_protected(project)


def test_git_would_commit_only_the_configuration(running, git_server):
    assert running.run("git status --porcelain --untracked-files=all") == "?? gateway.toml"
    assert git_server.password not in running.config.read_text()


def test_a_confined_command_cannot_read_the_secret(running):
    running.only_unconfined(f"grep -q canary {running.secret_file('code')}")
    assert "could read the secret" in running.refused("--confine --read ~/.local")


@pytest.mark.matrix
def test_a_confined_command_can_push(running):
    running.run("ringfence exec --confine -- git push origin main:agent/confined")


@pytest.mark.matrix
def test_an_upstream_added_while_up_runs_is_served_at_once_with_its_rules(running):
    api, before = running.api(), running.json("policy show")["rules"]
    running.run(f"cd src; echo {SECRET} | ringfence gateway add stripe {api.url}")
    running.run(f"ringfence exec -- {CURL} {api.url}/v1/charges; {GIT} fetch")
    rules = running.json("policy show")["rules"]
    assert rules[: len(before)] == before and "stripe/" in json.dumps(rules[len(before) :])


@pytest.mark.matrix
def test_edits_of_the_policy_survive_a_restart_from_a_subdirectory(project, api):
    project.add(f"stripe {api.url}")
    up = project.up()
    assert project.json("policy show")["rules"]
    project.run("mkdir src; echo 'rules: []' | ringfence policy put - --if-match 1")
    up.stop()
    project.add(f"github {project.api().url} --no-policy")
    project.up(directory="src")
    assert project.json("policy show")["rules"] == []
    project.run(f"ringfence exec -- {CURL} {api.url}/v1/charges")


@pytest.mark.matrix
def test_a_new_cluster_gets_the_starter_policy_again(project, api):
    project.add(f"stripe {api.url}")
    project.up().stop()
    shutil.rmtree(project.directory / "ringfence-data")
    project.up()
    assert project.json("policy show")["rules"]


def test_up_does_not_run_a_configuration_from_another_directory(project, api):
    project.add(f"stripe {api.url}")
    project.run("mkdir ../clone; cp gateway.toml ../clone")
    assert "--gateway" in project.up(directory="../clone").stderr
    assert "no gateway" in project.attempt("cd ../clone; ringfence exec -- true").stderr


@pytest.mark.matrix
def test_a_moved_configuration_keeps_its_starter_policy(project, api):
    project.add(f"stripe {api.url}")
    project.config.write_text(on_free_port(project.config.read_text()))
    project.run("mkdir ../moved; mv gateway.toml ../moved")
    project.up("--nodes 1 --gateway gateway.toml", "../moved")
    assert "stripe/refunds" in project.run("cd ../moved; ringfence policy show")
