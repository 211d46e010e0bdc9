"""The operator's shell finds the data directory of the packaged unit."""

import pytest

from harness import REPOSITORY
from operating.packages.host import Host, disposable_system, needs_root

pytestmark = [needs_root, pytest.mark.matrix]
CONFIG = "/etc/ringfence/node/node.toml"
DATA = "/var/lib/ringfence"


@pytest.fixture
def host(make_deployment, cluster, backup):
    """A host with the unit and node 1, but no running systemd. Commands run in the directory of `init`."""
    cluster.cli("cluster", "backup", backup)
    setup = [
        disposable_system(),
        f"install -D -t /etc/systemd/system '{REPOSITORY}/cluster/systemd/ringfence.service'",
        "install -D -m 600 -o nobody -t /etc/ringfence/node node-1/*",
        f"install -d -o nobody {DATA}",
    ]
    with Host(make_deployment().directory).isolated(*setup, network=True) as isolated:
        yield isolated


def test_a_restore_with_a_copy_of_the_configuration_warns_until_it_is_repeated(host, binaries, backup):
    def warns(config):
        result = host.attempt(binaries.ringfence, "cluster", "restore", backup, "--config", config)
        assert result.returncode == 0, result.stderr
        return "warning: ringfence.service" in result.stderr

    def passes_the_check():
        return host.succeeds(binaries.ringfence, "serve", "--config", CONFIG, "--check")

    assert not warns("node-2/node.toml") and passes_the_check()
    assert warns("node-1/node.toml") and not passes_the_check()
    assert not warns(CONFIG) and passes_the_check()
    assert host.run("stat", "--format=%U", f"{DATA}/node.json") == "nobody\n"
