"""`cluster init` writes complete, private, relocatable directories, or nothing."""

import json
import tomllib

import pytest

from . import certificates
from .files import contents, mode

NODES = ["--node", "1=a.example", "--node", "2=b.example", "--node", "3=c.example"]
SHARED = ["signing.pem", "audit.key", "operator.token"]
NODE_FILES = ["node.toml", "ca.pem", "node.pem", "node-key.pem", *SHARED]
LAYOUT = {
    **{f"node-{number}": NODE_FILES for number in (1, 2, 3)},
    "client": ["profile.json", "ca.pem", "operator.token"],
    "monitoring": ["prometheus.yml", "alerts.yml", "dashboard.json", "ca.pem"],
    "ca": ["ca.pem", "ca-key.pem", "cluster.json", *SHARED],
}


@pytest.fixture
def directory(tmp_path):
    return tmp_path / "prod"


@pytest.fixture
def init(binaries, directory):
    return lambda *args, **options: binaries.cli("cluster", "init", "--dir", directory, *args, **options)


def config(directory, number):
    return tomllib.loads((directory / f"node-{number}/node.toml").read_text())


def test_layout_and_modes(init, directory):
    init(*NODES)
    files = contents(directory)
    assert files.keys() == {f"{parent}/{name}" for parent, names in LAYOUT.items() for name in names}
    assert {mode(directory / parent) for parent in [".", *LAYOUT]} == {0o700}
    assert {mode(directory / name) for name in files if name.endswith(("-key.pem", *SHARED))} == {0o600}
    for shared in [*SHARED, "ca.pem"]:
        assert len({data for name, data in files.items() if name.endswith(f"/{shared}")}) == 1
    assert len({data for name, data in files.items() if name.endswith("-key.pem")}) == 4


def test_no_file_has_a_cluster_id_or_its_own_location(init, directory):
    output = init(*NODES)
    files = contents(directory)
    assert not [name for name, data in files.items() if b'"cls_' in data or bytes(directory.parent) in data]
    assert files["ca/operator.token"].decode().strip() not in output.stdout + output.stderr


def test_addresses_and_certificate_names(init, directory):
    nodes = ["1=a.example,192.0.2.1", "2=a.example", "3=[2001:db8::1]:8443"]
    init(*(f"--node={node}" for node in nodes), "--san", "lb.example", "--name", "prod", "--days", 90)
    urls = ["https://a.example:7101", "https://a.example:7102", "https://[2001:db8::1]:8443"]
    assert json.loads((directory / "client/profile.json").read_text()) == {"format": 1, "urls": urls}
    first, third = config(directory, 1), config(directory, 3)
    assert first["cluster"]["initial"] == ["1=a.example:7201", "2=a.example:7202", "3=[2001:db8::1]:8543"]
    assert (first["api"]["listen"], third["api"]["listen"]) == ("0.0.0.0:7101", "[::]:8443")
    certificate = directory / "node-1/node.pem"
    names = {"a.example", "192.0.2.1", "lb.example", "localhost", "127.0.0.1", "::1"}
    assert certificates.names(certificate) == {*names, "node-1.prod.ringfence.internal"}
    assert certificates.days_left(certificate) == 90


@pytest.mark.parametrize(
    "node",
    [
        "2=https://b.example",
        "2=b example",
        "2=b..example",
        "2=*.example",
        "2=root@b.example",
        "2=0.0.0.0",
        "2=localhost",
        "2=b.example:http",
        "2=b.example:65500",
        "2=",
        "b.example",
    ],
)
def test_a_malformed_node_is_named_and_nothing_is_written(init, tmp_path, node):
    result = init("--node", "1=a.example", "--node", node, check=False)
    assert result.returncode == 2 and node.removeprefix("2=") in result.stderr, result.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("node", ["1=b.example", "2=a.example:7101", "2=a.example:7201"])
def test_a_repeated_id_or_address_is_rejected(init, tmp_path, node):
    assert init("--node", "1=a.example", "--node", node, check=False).returncode in (1, 2)
    assert not list(tmp_path.iterdir())


def test_an_existing_deployment_is_not_overwritten(init, directory):
    directory.mkdir()
    init(*NODES)
    before = contents(directory.parent)
    result = init(*NODES, check=False)
    assert result.returncode != 0 and str(directory) in result.stderr and "empty" in result.stderr
    assert contents(directory.parent) == before


@pytest.mark.parametrize("file", ["prod", "prod/.hidden", "prod/node-2/notes"])
def test_other_files_are_not_overwritten(init, directory, tmp_path, file):
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text("keep")
    result = init(*NODES, check=False)
    assert result.returncode != 0 and str(directory) in result.stderr
    assert contents(tmp_path) == {file: b"keep"}
