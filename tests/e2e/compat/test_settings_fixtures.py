"""The current build accepts each release's gateway configurations and deployment, and Helm's values."""

import json
import re
import shutil
import subprocess
import tomllib

import jsonschema
import pytest
import yaml

from gateway.real.support import program
from harness import reserve_port
from operating.helm.chart import CHART

from .clock import SOON_AFTER_S, backdated
from .releases import PREVIOUS, matrix_since
from .state import assert_preserved


@pytest.fixture
def overrides(tmp_path):
    """Sets of values for the previous release's chart, which is unpacked into `tmp_path`."""
    return json.loads((PREVIOUS.unpack("helm.tar.xz", tmp_path) / "overrides.json").read_text())


def merge(defaults, values):
    if not (isinstance(defaults, dict) and isinstance(values, dict)):
        return values
    return defaults | {name: merge(defaults.get(name), value) for name, value in values.items()}


def render(chart, values):
    command = [program("helm", "helm"), "template", "ringfence", chart, "--values=-"]
    result = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return {
        (each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(result.stdout) if each
    }


def immutable_fields(resource):
    names = ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates", "clusterIP")
    return {name: resource.get("spec", {}).get(name) for name in names}


def add_modes(file):
    """The upgrade step of 0.2.0: name the mode of each upstream that relied on the default."""
    text = file.read_text()
    for name, upstream in tomllib.loads(text)["upstreams"].items():
        if not upstream.keys() & {"mode", "preset", "mcp"}:
            text = text.replace(f"[upstreams.{name}]", f'[upstreams.{name}]\nmode = "explicit"')
    file.write_text(text)


@matrix_since("0.1.1")
def test_a_gateway_configuration_handles_requests_as_before(binaries, release, tmp_path):
    checks = json.loads((release.unpack("gateway-configs.tar.xz", tmp_path) / "checks.json").read_text())
    assert {check["config"] for check in checks} == {file.name for file in tmp_path.glob("*.toml")}
    for file in tmp_path.glob("*.toml"):
        add_modes(file)
        file.write_text(file.read_text().replace(', on_error = "unknown"', ""))

    for check in checks:
        options = ["--offline", "--config", tmp_path / check["config"], "--output", "json", *check["args"]]
        output = json.loads(binaries.cli("gateway", "check", *options).stdout)
        # The target is now sent as the client spelled it. The command has the form that keys depend on.
        check["output"].pop("sent_to", None)
        # A route may check more than it did, but not less.
        if check["output"].get("stale_check") is False:
            del check["output"]["stale_check"]
        assert_preserved(check["output"], output, f"{check['config']} {check['args']}")


def test_helm_values_satisfy_the_schema(overrides, tmp_path):
    schema = json.loads((CHART / "values.schema.json").read_text())
    defaults = yaml.safe_load((tmp_path / "chart/values.yaml").read_text())
    for values in overrides.values():
        jsonschema.validate(merge(defaults, values), schema)


@pytest.mark.long
def test_helm_upgrade_keeps_every_object_and_its_immutable_fields(overrides, tmp_path):
    # `helm upgrade --reuse-values` takes the defaults from the old chart too.
    reusing = shutil.copytree(CHART, tmp_path / "reusing")
    shutil.copy(tmp_path / "chart/values.yaml", reusing)
    for values in overrides.values():
        old = render(tmp_path / "chart", values)
        for new in (render(CHART, values), render(reusing, values)):
            assert old.keys() <= new.keys()
            assert all(immutable_fields(old[name]) == immutable_fields(new[name]) for name in old)


@matrix_since("0.1.1")
def test_a_deployment_starts_and_issues_a_node(binaries, release, spawn, tmp_path):
    directory = release.unpack("deployment.tar.xz", tmp_path / "deployment")
    ports = {"7101": str(reserve_port()), "7201": str(reserve_port())}
    for file in (directory / "node-1/node.toml", directory / "client/profile.json"):
        file.write_text(re.sub(r"\b7[12]01\b", lambda port: ports[port[0]], file.read_text()))

    # The certificates expire.
    env, profile = backdated(SOON_AFTER_S), directory / "client"
    spawn(binaries.ringfence, "serve", "--config", directory / "node-1/node.toml", "--bootstrap", env=env)
    binaries.cli("--cluster-dir", profile, "tenant", "create", "new", "--dir", tmp_path / "new", env=env)
    binaries.cli("cluster", "issue", "--dir", directory, "--node", "2=localhost", env=env)
    assert (directory / "node-2/ca.pem").read_bytes() == (directory / "node-1/ca.pem").read_bytes()
