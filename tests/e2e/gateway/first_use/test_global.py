"""`gateway add --global` serves all repositories of a user."""

from contextlib import closing

import pytest

from gateway.presets.git_servers import OWNER, HttpBackend
from harness import wait_until

from .project import Project
from .user import GIT


def test_other_repositories_and_their_worktrees_need_no_set_up(shared_user, git_server):
    shared_user.new_repository(git_server, "~/second")
    shared_user.assert_protected("~/second")
    shared_user.run("git -C ~/second worktree add -q ~/sibling")
    shared_user.assert_protected("~/sibling")
    shared_user.run("cd ~/sibling; ringfence exec --confine -- git push -u origin sibling")
    assert len(shared_user.background()) == 2


@pytest.mark.matrix
def test_git_clean_finds_nothing_to_delete(shared_user):
    shared_user.run(f"{GIT} fetch")
    assert shared_user.run("git clean -fdx") == ""
    shared_user.assert_protected()


def test_the_secrets_are_private(shared_user, git_server):
    assert git_server.password not in shared_user.config.read_text()
    files = [shared_user.secret_file("code"), shared_user.data / "cluster.json"]
    assert [path.stat().st_mode & 0o077 for path in (*files, shared_user.data)] == [0, 0, 0]
    shared_user.only_unconfined(" || ".join(f"test -r {file}" for file in files))


def test_other_tests_do_not_find_the_set_up_of_the_developer(shared_user, binaries, monkeypatch):
    monkeypatch.chdir(shared_user.directory)
    env = {"HOME": str(shared_user.home), "XDG_CONFIG_HOME": ""}
    assert "no cluster specified" in binaries.cli("run", "list", env=env, check=False).stderr
    binaries.cli("run", "list", env=env | {"XDG_STATE_HOME": ""})


@pytest.mark.matrix
def test_a_second_host_is_served_at_once_and_can_be_removed(user, tmp_path, cleanup):
    user.run(f"{GIT} fetch")
    server = cleanup.enter_context(closing(HttpBackend(tmp_path)))
    server.url, server.password = f"http://localhost:{server.server_port}", "canary-Sh7QxZp9kLm4Vw2RtSecond"
    user.add_host(server, "~/second")
    user.assert_protected("~/second")

    name = f"localhost-{server.server_port}"
    secret, rules = user.secret_file(name), user.json("policy show")["rules"]
    user.run(f"ringfence gateway remove {name} --global")
    assert list(user.upstreams) == ["code"] and not secret.exists()
    wait_until("the host is not served", lambda: user.attempt(f"cd ~/second; {GIT} fetch").returncode)
    assert user.json("policy show")["rules"] == rules
    user.assert_protected()


@pytest.mark.matrix
def test_removing_the_last_upstream_ends_the_set_up(user, git_server):
    secret = user.secret_file("code")
    user.run("ringfence health; ringfence gateway remove code --global")
    assert "no cluster specified" in user.attempt("ringfence run list").stderr
    assert not (user.background() or user.config.exists() or secret.exists())

    user.add_host(git_server, "~/again")
    user.assert_protected("~/again")


def test_removing_an_unknown_upstream_names_the_known_ones(shared_user):
    before = shared_user.config.read_text()
    finished = shared_user.attempt("ringfence gateway remove other --global")
    assert finished.returncode == 2 and "code" in finished.stderr
    assert shared_user.config.read_text() == before


@pytest.mark.matrix
def test_a_local_set_up_takes_precedence_also_in_its_worktrees(user, git_server):
    user.run("ringfence down; git worktree add -q ~/sibling")
    local = Project(**vars(user))
    local.add(f"git --username {OWNER}", git_server.password)

    def assert_up_is_needed():
        for directory in (".", "~/sibling"):
            assert "ringfence up" in user.attempt(f"cd {directory}; {GIT} fetch").stderr
        assert not user.background()

    assert_up_is_needed()
    up = local.up()
    user.assert_protected("~/sibling")
    user.run("ringfence down")
    assert up.wait() == 0
    assert_up_is_needed()


@pytest.mark.matrix
def test_a_local_upstream_is_removed_without_the_rest_of_its_file(project, api):
    project.add(f"stripe {api.url} --name kept")
    before = f"# A comment.\n{project.config.read_text()}"
    project.config.write_text(before)
    project.add(f"stripe {project.api().url} --name removed")
    secrets = [project.secret_file(name) for name in ("kept", "removed")]
    project.run("ringfence gateway remove removed")
    assert project.config.read_text().strip() == before.strip()
    assert [file.exists() for file in secrets] == [True, False]


@pytest.mark.matrix
def test_the_xdg_variables_choose_the_directories(newcomer, git_server):
    user = newcomer.with_env(
        XDG_CONFIG_HOME=newcomer.home / "my é", XDG_STATE_HOME=newcomer.home / "my state"
    )
    user.add_host(git_server)
    user.assert_protected()
    assert {path.name for path in user.home.iterdir()} == {"my é", "my state", "project"}


@pytest.mark.matrix
def test_a_rejected_token_leaves_no_set_up(newcomer, git_server):
    newcomer.new_repository(git_server)
    assert "credential" in newcomer.fail_to_add(f"git --global --username {OWNER}")
    assert not newcomer.background()


@pytest.mark.matrix
def test_a_repository_of_dotfiles_gets_only_the_configuration(newcomer, git_server):
    newcomer.add_host(git_server, "~")
    assert newcomer.run("git status --porcelain --untracked-files=all") == "?? .config/ringfence/gateway.toml"


@pytest.mark.matrix
def test_down_in_a_project_with_its_own_set_up_keeps_the_global_cluster(user):
    Project(**vars(user)).add(f"stripe {user.api().url}")
    user.attempt("ringfence down")
    assert len(user.background()) == 2
