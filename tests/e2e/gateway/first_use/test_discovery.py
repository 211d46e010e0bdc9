"""Every command finds the cluster through options, then variables, then the nearest `ringfence-data`."""

import os

import pytest

from gateway.confine.account import NOBODY, plain
from harness import wait_until
from leases.holders.fixtures import cluster  # noqa: F401

COMMANDS = [
    "ui",
    "health",
    "exec -- true",
    "exec --confine -- true",
    "lease exec --scope found/a -- true",
    "resource show found/a",
    "policy show",
    "cluster status",
    "gateway status",
    "tenant create found --dir ~/found",
    *(f"{noun} list" for noun in ("run", "job", "lease", "op", "approval", "token", "audit")),
]
INITIALIZE = (
    '{"jsonrpc":"2.0","id":1,"method":"initialize","params":{"protocolVersion":"2025-06-18",'
    '"capabilities":{},"clientInfo":{"name":"test","version":"1"}}}'
)


@pytest.mark.matrix_except("exec -- true", "run list")
@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_works_in_a_subdirectory(running, command):
    running.run(f"cd src/deep; ringfence {command}")


@pytest.mark.parametrize(
    ("command", "text", "expected"),
    [
        ("doctor", "", "reachability"),
        ("plan -", "jobs: [{name: found, write_set: [{scope: found/a, mode: exclusive}]}]", "found"),
        ("mcp", INITIALIZE, "serverInfo"),
    ],
    ids=["doctor", "plan", "mcp"],
)
def test_a_command_responds_in_a_subdirectory(running, command, text, expected):
    finished = running.attempt(f"cd src/deep; echo '{text}' | ringfence {command}")
    assert expected in finished.stdout, finished.stderr


def test_watch_works_in_a_subdirectory(running):
    watch = running.start("cd src/deep; exec ringfence watch")
    lease = "ringfence lease exec --scope found/watched -- true"
    wait_until("an event is shown", lambda: running.run(lease) or "found/watched" in watch.stdout)
    watch.stop()


def test_a_named_cluster_wins_and_gets_no_local_token(running, cluster, api):  # noqa: F811
    named = running.with_env(**cluster.cli_env(cluster.operator.token))
    assert named.json("cluster status")["cluster"] != running.json("cluster status")["cluster"]
    for command in (f"ringfence run list --url {api.url}", f"RINGFENCE_URL={api.url} ringfence run list"):
        assert running.attempt(command).returncode != 0
    assert not any("authorization" in request.headers for request in api.requests)
    assert "missing" in running.attempt("RINGFENCE_DIR=missing ringfence run list").stderr


def test_without_a_cluster_the_error_suggests_up(project):
    finished = project.attempt("ringfence run list")
    assert finished.returncode == 2 and "`ringfence up`" in finished.stderr


@pytest.mark.parametrize("change", ["chmod 755", f"chown {NOBODY}"])
def test_a_directory_from_a_checkout_or_another_user_is_ignored(project, running, change):
    if change.startswith("chown") and os.getuid() != 0:
        pytest.skip("needs root")
    project.run(
        f"mkdir -m 700 ringfence-data; cp {running.directory}/ringfence-data/cluster.json ringfence-data"
    )
    project.run(f"ringfence run list; {change} ringfence-data")
    assert "no cluster specified" in project.attempt("ringfence run list").stderr


def test_confinement_does_not_choose_between_nested_clusters(running, cleanup):
    cleanup.callback(running.run, "rm -r src/ringfence-data")
    running.run(
        "mkdir -m 700 src/ringfence-data; cp ringfence-data/*.json ringfence-data/*.url src/ringfence-data"
    )
    assert "--cluster-dir" in running.refused(before="cd src;")
    running.run("cd src/deep; ringfence exec --confine --cluster-dir ../../ringfence-data -- true")


def test_a_command_with_a_clean_environment_gets_no_discovered_token(running):
    clean = 'env -i PATH="$PATH" ringfence'
    running.run(f"{clean} approval list")
    for wrapper in ("exec", "lease exec --scope found/a"):
        refused = running.attempt(f"ringfence {wrapper} -- {clean} approval list")
        assert refused.returncode == 2 and "only its run's credential" in refused.stderr, refused.stderr
    running.run("ringfence exec -- ringfence lease list")


@pytest.mark.matrix_except("option")
@pytest.mark.parametrize(
    "command",
    [
        "ringfence --cluster-dir ringfence-data approval list",
        "RINGFENCE_DIR=src/../ringfence-data ringfence ui",
        "ringfence --cluster-dir ringfence-data gateway",
        "ringfence --cluster-dir ~/profile approval list",
    ],
    ids=["option", "variable", "gateway", "profile"],
)
def test_a_command_gets_no_token_from_a_directory_that_it_names(running, command):
    running.run("[ -e ~/profile ] || ringfence tenant create named --dir ~/profile")
    refused = running.attempt(plain(f"unset RINGFENCE_TOKEN RINGFENCE_URL; {command}"))
    assert refused.returncode == 2 and "only its run's credential" in refused.stderr, refused.stderr


@pytest.mark.matrix
def test_a_command_can_use_a_cluster_that_it_has_created(running, tmp_path):
    up = f"ringfence up --nodes 1 --port 0 --dir {tmp_path}/own >{tmp_path}/up.log"
    use = f"unset RINGFENCE_TOKEN RINGFENCE_URL; ringfence --cluster-dir {tmp_path}/own approval list"
    wait = f"until grep -qs ready {tmp_path}/up.log; do sleep 0.05; done"
    running.run(plain(f"{up} & trap 'kill $!; wait' EXIT; {wait}; {use}"))
    assert "only its run's credential" in running.attempt(plain(use)).stderr
