"""Checks of the packaging files that need no packages."""

import json
import re
import tomllib

import pytest

from harness import REPOSITORY

from .host import Host

checkout = Host(REPOSITORY)


def test_sdk_extra_names_the_current_version():
    workspace = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]
    sdk = tomllib.loads((REPOSITORY / "sdk/python/pyproject.toml").read_text())["project"]
    assert sdk["optional-dependencies"]["bin"] == [f"ringfence-bin=={workspace['version']}"]


@pytest.mark.parametrize(
    ("binary", "error"),
    [("missing", "is not an executable file"), ("/bin/true", "is not the ringfence program")],
)
def test_wrong_binary_is_rejected(machine, binary, error):
    result = machine.attempt(REPOSITORY / "scripts/package", "--binary", binary, "--out", "out")
    assert result.returncode == 1
    assert error in result.stderr
    assert not (machine.directory / "out").exists()


def published_crates():
    workflow = (REPOSITORY / ".github/workflows/release.yml").read_text()
    return re.search(r"CRATES: (.+)", workflow)[1].split()


def test_each_crate_is_published_after_its_dependencies():
    published = set()
    for crate in published_crates():
        manifest = tomllib.loads((REPOSITORY / "crates" / crate / "Cargo.toml").read_text())
        needed = {*manifest["dependencies"], *manifest.get("dev-dependencies", {})} - {"ringfence-testkit"}
        assert {name for name in needed if name.startswith("ringfence-")} <= published, crate
        published.add(manifest["package"]["name"])


def test_readmes_for_registries_have_no_relative_links():
    crates = [f"crates/{crate}" for crate in published_crates()]
    for directory in ("packaging/wheel", "sdk/python", "sdk/typescript", *crates):
        assert not re.search(r"\]\((?!https:)", (REPOSITORY / directory / "README.md").read_text()), directory


# These are fast, but only the long suite installs their tools.
@pytest.mark.long
def test_workflows_pass_actionlint():
    checkout.run("actionlint")


@pytest.mark.long
def test_docker_compose_accepts_the_file():
    config = checkout.run(
        "docker-compose", "--file=cluster/container/compose.yaml", "config", "--format=json"
    )
    services = json.loads(config)["services"]
    assert {port["host_ip"] for service in services.values() for port in service.get("ports", [])} == {
        "127.0.0.1"
    }
    with_ca = [
        name for name, service in services.items() if any(v["source"] == "ca" for v in service["volumes"])
    ]
    assert with_ca == ["init"]
