"""The commands in the containers page, run with Podman."""

import json
import re
from dataclasses import replace

import pytest

from docs.pages import blocks
from harness import wait_until

from .host import needs_root
from .podman import podman_host

pytestmark = [pytest.mark.long, needs_root]

BUILD, UP, USE, COPY_PROFILE, RENEW, RUN_NODE, REMOVE_NODE, RESTORE = blocks("operating/containers.md", "sh")


@pytest.fixture
def host(machine, packages):
    with podman_host(machine, packages) as host:
        yield host


def cli(host, *args):
    return json.loads(host.run("ringfence", "--cluster-dir=profile", "--output=json", *args))


def acquire(host, scope, *options):
    token = cli(host, "run", "create", "agent", *options)["token"]
    return cli(host, "lease", "acquire", "--token", token, "--scope", scope, "--ttl", "10m", *options)


def assert_held(host, lease, *options):
    [found] = cli(host, "lease", "list", *options)["items"]
    assert (found["state"], found["fence"]) == ("held", lease["fence"])


def wait_healthy(host, *containers):
    for name in containers:
        wait_until(
            f"{name} is healthy", lambda name=name: host.succeeds("podman", "healthcheck", "run", name)
        )


def on_node(host, number, script):
    host.shell("cd c\n" + re.sub(r"(node|ringfence)-1", rf"\1-{number}", script))


def start(host, number):
    on_node(host, number, RUN_NODE)
    wait_healthy(host, f"ringfence-{number}")


def create_tenant(host):
    host.shell("rm -rf profile; RINGFENCE_DIR=c/client ringfence tenant create default --dir profile")


def form_cluster(host):
    host.shell(BUILD)
    host.run("ringfence", "cluster", "init", "--dir", "c", *(f"--node={n}=127.0.0.1:710{n}" for n in "123"))
    for number in "123":
        start(host, number)
    create_tenant(host)


def test_restore_starts_frozen(host):
    form_cluster(host)
    host.shell("RINGFENCE_DIR=c/client ringfence cluster backup c/monday.backup")
    lease = acquire(host, "orders/1")
    for number in "123":
        on_node(host, number, REMOVE_NODE)
    on_node(host, 1, RESTORE)
    for number in "123":
        start(host, number)
    for number in "23":
        host.shell(f"RINGFENCE_DIR=c/client ringfence cluster add {number} 127.0.0.1:720{number}")
    create_tenant(host)
    assert cli(host, "gateway", "status")["frozen"]
    assert int(acquire(host, "orders/1")["fence"]) > int(lease["fence"])


def test_lease_survives_recreating_each_container(host):
    form_cluster(host)
    lease = acquire(host, "orders/1")

    pid = host.run("podman", "inspect", "--format={{.State.Pid}}", "ringfence-1").strip()
    assert re.search(r"(?m)^Uid:(\t65532){4}$", host.run("cat", f"/proc/{pid}/status"))

    for number in "123":
        host.run("podman", "rm", "--force", "--time=0", f"ringfence-{number}")
        start(host, number)
        ready = ["ringfence", "health", "--ready", "--config", f"c/node-{number}/node.toml"]
        wait_until("the node rejoins", lambda ready=ready: host.succeeds(*ready))
        assert_held(host, lease, f"--url=https://127.0.0.1:710{number}")


def test_image_runs_the_demo_and_is_unhealthy_without_a_node(host):
    host.shell(BUILD)
    host.run("podman", "run", "--rm", "--network=none", "localhost/ringfence", "demo")
    host.run(
        "podman",
        "run",
        "--detach",
        "--name=up",
        "--network=none",
        "localhost/ringfence",
        "up",
        "--dir=/tmp/up",
    )
    assert host.attempt("podman", "healthcheck", "run", "up").stdout == "unhealthy\n"


def test_compose(host):
    host = replace(host, directory=host.directory / "target/packages/container")
    nodes = [f"ringfence_node-{number}_1" for number in "123"]
    url = "--url=https://localhost:7101"
    curl = ["curl", "--silent", "--show-error", "--fail", "--cacert", "profile/ca.pem"]

    host.shell(UP)
    wait_healthy(host, *nodes, "ringfence_gateway_1")
    host.shell(COPY_PROFILE)
    lease = acquire(host, "orders/1", url)

    link = host.shell(USE).splitlines()[-1]
    assert re.match(r"https://localhost:710\d/ui/sign-in#code=", link)
    assert "/ui/assets/app.js" in host.run(*curl, link)

    token = cli(host, "run", "create", "agent", url)["token"]
    assert "routes" in host.run(*curl, "--oauth2-bearer", token, "http://localhost:7100/_ringfence/routes")

    volumes = "/var/lib/containers/storage/volumes"
    assert host.run("find", volumes, "-name", "ca-key.pem") == f"{volumes}/ringfence_ca/_data/ca/ca-key.pem\n"

    certificate = f"{volumes}/ringfence_config-1/_data/node.pem"
    old = host.run("cat", certificate)
    host.shell(RENEW)
    assert host.run("cat", certificate) != old

    host.run("docker", "compose", "down")
    host.shell(UP)
    wait_healthy(host, *nodes, "ringfence_gateway_1")
    assert_held(host, lease, url)
