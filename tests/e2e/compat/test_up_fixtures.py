"""The current `up` resumes each release's local cluster, and the gateway that `gateway add` set up."""

import hashlib
import json
import os
import re
import tomllib

import pytest

from gateway.credentials.plugin import token_of
from harness import Api, reserve_port, wait_until
from harness.api import HTTP

from .releases import matrix_since, only
from .state import assert_preserved


@pytest.fixture
def start_up(binaries, spawn):
    def start(*args, **options):
        up = spawn(binaries.ringfence, "up", *args, **options)
        wait_until("up is ready or exits", lambda: "ready" in up.stdout or not up.running)
        assert up.running, up.stderr

    return start


def replace_ports(directory):
    """Return the node's new URL. The fixture's ports may be in use on this machine."""
    [node] = json.loads((directory / "up.json").read_text())["nodes"]
    ports = {str(node[name]): str(reserve_port()) for name in ("api", "peer")}
    for name in ("up.json", "cluster.json", "node-1.toml"):
        file = directory / name
        file.write_text(re.sub(rf"\b({'|'.join(ports)})\b", lambda port: ports[port[0]], file.read_text()))
    return f"http://127.0.0.1:{ports[str(node['api'])]}"


def relocate(old_root, root, url_pattern, url):
    """Make the files look as if the release had written them in `root`, for an upstream at `url`."""
    old, new = (
        hashlib.sha256(f"{each}/project/gateway.toml".encode()).hexdigest()[:16] for each in (old_root, root)
    )
    stores = root / "state/ringfence/gateways"
    store = (stores / old).rename(stores / new)
    for copies in store.glob("*.files"):
        os.renames(f"{copies}{old_root}", f"{copies}{root}")
    for file in (root / "project/gateway.toml", *store.glob("*.secret")):
        text = file.read_text().replace(old_root, str(root)).replace(old, new)
        file.write_text(re.sub(url_pattern, url, text))


@matrix_since("0.1.0")
def test_up_resumes_its_cluster(start_up, binaries, tmp_path, release):
    directory = release.unpack("up.tar.xz", tmp_path / "up")
    replace_ports(directory)
    before = json.loads((directory / "cluster.json").read_text())

    start_up("--dir", directory)
    after = json.loads((directory / "cluster.json").read_text())
    assert_preserved({name: before[name] for name in ("cluster", "tokens")}, after)
    assert "before-upgrade" in binaries.cli("run", "list", "--cluster-dir", directory).stdout


@matrix_since("0.1.3")
def test_up_serves_added_upstreams_and_installs_each_policy_once(start_up, shop, tmp_path, release):
    added = json.loads((release.unpack("gateway-add.tar.xz", tmp_path) / "added.json").read_text())
    directory = tmp_path / "project/ringfence-data"
    relocate(added["root"], tmp_path, r"http://(\w+)\.test", rf"{shop.url}/\1")
    urls = [replace_ports(directory)]

    start_up(cwd=directory.parent, env={"XDG_STATE_HOME": str(tmp_path / "state")})
    gateway = (directory / "gateway.url").read_text().strip()
    tokens = json.loads((directory / "cluster.json").read_text())["tokens"]
    run = Api(urls, Api(urls, tokens["orchestrator"]).call("POST", "/v1/runs", {"name": "agent"})["token"])

    # The user has removed the starter rule that would hold this write.
    assert HTTP.delete(f"{gateway}/files/bucket", headers=run.headers).is_success
    assert f"Credential={added['key_id']}/" in shop.writes[-1].headers["authorization"]
    HTTP.get(f"{gateway}/stripe/v1/customers/cus_1", headers=run.headers).raise_for_status()
    assert shop.requests[-1].headers["authorization"] == f"Bearer {added['secrets']['stripe']}"
    rules = Api(urls, tokens["admin"]).call("GET", "/v1/policies")["rules"]
    assert {rule["scope"].split("/")[0] for rule in rules} == {"stripe"}


@matrix_since("0.1.5")
def test_stored_programs_keep_their_variables_and_files(start_up, binaries, shop, tmp_path, release):
    added = json.loads((release.unpack("gateway-programs.tar.xz", tmp_path) / "added.json").read_text())
    relocate(added["root"], tmp_path, re.escape(added["url"]), shop.url)
    directory = tmp_path / "project/ringfence-data"
    (tmp_path / "project/.env").write_text("edited")
    env = dict.fromkeys(("AWS_PROFILE", "OWN_ACCOUNT", "OWN_ROLE"), "owner")
    env |= {"XDG_STATE_HOME": str(tmp_path / "state"), "RINGFENCE_DIR": str(directory)}

    start_up("--nodes", 1, "--port", 0, cwd=directory.parent, env=env)
    gateway = (directory / "gateway.url").read_text().strip()
    run = json.loads(binaries.cli("run", "create", "agent", "--output", "json", env=env).stdout)
    for path in ("/aws/bucket/key", "/kubernetes/version"):
        Api([gateway], run["token"]).call("GET", path)
        assert (shop.requests[-1].path, token_of(shop.requests[-1])) == (path, added["token"])

    findings = binaries.cli("doctor", env=env, check=False).stdout
    for name in ("aws", "kubernetes"):
        is_reported = bool(re.search(f"`{name}`.*whole environment", findings))
        assert is_reported == (release.version == "0.1.5"), findings


@only("0.1.5")
def test_replacing_a_whole_environment_needs_the_variables_that_matter(
    binaries, shop, tmp_path, release, monkeypatch
):
    added = json.loads((release.unpack("gateway-programs.tar.xz", tmp_path) / "added.json").read_text())
    relocate(added["root"], tmp_path, re.escape(added["url"]), shop.url)
    project, stores = tmp_path / "project", tmp_path / "state/ringfence/gateways"
    before = (project / "gateway.toml").read_text()
    url = tomllib.loads(before)["upstreams"]["aws"]["url"]
    env = {"OWN_ACCOUNT": "agents", "KUBECONFIG": "unrelated", "XDG_STATE_HOME": str(tmp_path / "state")}
    replace = ["gateway", "add", "s3", url, "--credential-process", "/bin/true", "--replace", "--offline"]

    monkeypatch.chdir(project)
    refused = binaries.cli(*replace, env=env, check=False)
    assert refused.returncode == 2 and re.search("OWN_ACCOUNT.*--keep-env", refused.stderr), refused.stderr
    assert (project / "gateway.toml").read_text() == before

    binaries.cli(*replace, "--keep-env", "OWN_ACCOUNT", env=env)
    [secret] = (file.read_text() for file in stores.glob("*/aws-*.secret"))
    assert "OWN_ACCOUNT=agents" in secret and "KUBECONFIG" not in secret
