"""The global cluster starts when a command needs it, and `down` stops it."""

import socket
from urllib.parse import urlsplit

import pytest

from gateway.collisions.runner import finish, succeeded
from harness.selection import first_in_ci

from .user import GIT, kill


@pytest.fixture
def stopped(shared_user):
    shared_user.run("ringfence down")
    assert not shared_user.background()
    return shared_user


@pytest.mark.matrix
def test_ten_racing_commands_start_one_cluster(stopped):
    commands = [stopped.start(f"ringfence exec -- cat {stopped.data}/up.pid") for _ in range(10)]
    [seen] = {succeeded(finish(command, 60)) for command in commands}
    assert stopped.background("up") == [int(seen.split()[0])]
    assert len(stopped.background("serve")) == 1


def test_taken_ports_are_replaced_and_get_no_request(stopped, cleanup):
    stopped.run("ringfence health")
    urls = stopped.urls
    stopped.kill_background()
    listeners = [
        cleanup.enter_context(socket.create_server(("127.0.0.1", urlsplit(url).port))) for url in urls
    ]
    stopped.run(f"{GIT} fetch")
    assert not set(urls) & set(stopped.urls)
    for listener in listeners:
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


@pytest.mark.parametrize("killed", first_in_ci("up serve", "up", "serve"))
def test_the_next_command_recovers_from_a_crash(shared_user, killed):
    before = shared_user.json("cluster status")["cluster"], shared_user.json("policy show")
    assert len(shared_user.background()) == 2
    shared_user.kill_background(*killed.split())
    shared_user.assert_protected()
    assert (shared_user.json("cluster status")["cluster"], shared_user.json("policy show")) == before


@pytest.mark.parametrize("killed", ["up", "serve"])
@pytest.mark.matrix
def test_a_command_does_not_use_what_is_left_just_after_a_crash(shared_user, killed):
    shared_user.run("ringfence health")
    [pid] = shared_user.background(killed)
    kill([pid], awaited=[pid])
    shared_user.run(f"{GIT} fetch")
    assert len(shared_user.background()) == 2


def test_a_reused_process_id_is_not_taken_for_the_cluster(stopped):
    other = stopped.start("exec sleep 600")
    version = stopped.run("ringfence --version").split()[1]
    (stopped.data / "up.pid").write_text(f"{other.pid} {version}")
    stopped.run("ringfence down; ringfence health")
    assert other.running


def test_the_cluster_keeps_nothing_of_the_command_that_started_it(stopped):
    # `cat` ends only when no process has its pipe. The signal is that of a closed terminal.
    stopped.attempt("mkdir ~/gone; cd ~/gone; ringfence health 2>&1 7>&1 | cat; kill -HUP 0")
    started = stopped.background()
    assert "gone" not in stopped.run(f"readlink /proc/{started[0]}/cwd /proc/{started[1]}/cwd")
    stopped.run(f"rmdir ~/gone; {GIT} fetch")
    assert stopped.background() == started


def test_a_command_that_does_not_need_the_cluster_does_not_start_it(stopped):
    stopped.run("ringfence down; ringfence exec --help; ringfence gateway check --global")
    api = stopped.api()
    stopped.attempt(f"ringfence health --url {api.url}")
    assert api.requests and not stopped.background()


def test_a_failed_start_reports_its_cause_and_runs_nothing(stopped, cleanup):
    text = stopped.config.read_text()
    cleanup.callback(stopped.config.write_text, text)
    stopped.config.write_text(f"misspelled = 1\n{text}")
    finished = stopped.attempt("ringfence exec -- echo started")
    assert finished.returncode != 0 and finished.stdout == "" and "misspelled" in finished.stderr
    assert not stopped.background()


def test_a_cluster_of_another_version_gets_a_note(shared_user, cleanup):
    assert "ringfence down" not in shared_user.attempt("ringfence health; ringfence health").stderr
    file = shared_user.data / "up.pid"
    cleanup.callback(file.write_text, file.read_text())
    file.write_text(f"{file.read_text().split()[0]} 0.0.1")
    finished = shared_user.attempt("ringfence health")
    assert finished.returncode == 0 and "ringfence down" in finished.stderr


@pytest.mark.matrix
def test_two_users_share_no_port(shared_user, user):
    for each in (shared_user, user):
        each.run(f"{GIT} fetch")
    assert not set(shared_user.urls) & set(user.urls)


@pytest.mark.matrix
def test_a_start_keeps_its_port_and_does_not_write_the_configuration(stopped, cleanup):
    stopped.run("ringfence health; ringfence down")
    file = stopped.config
    before = file.read_text(), file.stat().st_mtime_ns
    for path in (file, file.parent):
        cleanup.callback(path.chmod, path.stat().st_mode)
        path.chmod(0o500)

    stopped.run(f"{GIT} fetch")
    urls = stopped.urls
    stopped.run(f"ringfence down; {GIT} fetch")
    assert stopped.urls == urls

    # Root can write in spite of the permissions.
    assert (file.read_text(), file.stat().st_mtime_ns) == before


def test_down_in_another_pid_namespace_signals_no_process(shared_user):
    shared_user.run("ringfence health")
    started = shared_user.background()
    container = "bwrap --dev-bind / / --unshare-user --unshare-pid --proc /proc"
    finished = shared_user.attempt(f"{container} ringfence down")
    assert finished.returncode != 0 and "another container or machine" in finished.stderr
    assert shared_user.background() == started
