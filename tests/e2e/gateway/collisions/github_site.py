"""A GitHub mock with an issue and a pull request, and the ways in which `gh` reaches it."""

import re
import ssl
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from harness.gateway import Received

from ..presets.github_mock import TOKEN, GitHub
from ..presets.github_network import Tunnel, issue_certificate
from ..presets.github_state import FIRST_COMMIT, HOST
from ..presets.github_stripe_support import Start
from ..real.support import program
from .actors import free_discards
from .parties import Parties
from .runner import finish

REPOSITORY = "repos/Acme/Widgets"
ISSUE, PULL = f"{REPOSITORY}/issues/1", f"{REPOSITORY}/pulls/2"
ENV = {
    "GH_HOST": HOST,
    "GH_REPO": "Acme/Widgets",
    "GH_NO_UPDATE_NOTIFIER": "1",
    "GH_NO_EXTENSION_UPDATE_NOTIFIER": "1",
    "GH_TELEMETRY": "0",
}


@dataclass(frozen=True)
class Site:
    github: GitHub
    parties: Parties

    def writes(self) -> list[Received]:
        """Return the REST writes and the mutations that reached the mock."""
        return [
            each
            for each in self.github.server.writes
            if each.path != "/api/graphql" or re.match(r"\s*mutation\b", each.json()["query"])
        ]


def shell(start: Start, script: str) -> CompletedProcess[str]:
    return finish(start(["sh", "-ec", script]))


def populate(github: GitHub) -> None:
    """Reset both repositories. In each, number 1 is an issue and number 2 a pull request."""
    for repository in github.repositories.values():
        repository.issues, repository.merged = [], []
        repository.add_issue("old", "old", labels=["bug"])
        repository.add_issue("old", "old", labels=["bug"], head="fix", draft=True)
        repository.comments = [{"issue": 1, "body": "old"}]
        repository.files = {"README.md": b"old"}
        repository.refs["heads/fix"] = FIRST_COMMIT


@pytest.fixture(scope="package")
def github_certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, ssl.SSLContext]:
    program("gh", "github")
    return issue_certificate(tmp_path_factory.mktemp("certificate"), HOST)


@pytest.fixture
def github_site(
    request: pytest.FixtureRequest, github_certificate: tuple[Path, ssl.SSLContext]
) -> Iterator[Site]:
    ca_file, tls = github_certificate
    with closing(GitHub(tls)) as github, closing(Tunnel(HOST, github.server.port)) as tunnel:
        populate(github)
        request.getfixturevalue("tenant").set_rules(free_discards("github"))
        config = f"""
            [upstreams.github]
            preset = "github"
            url = "{github.server.url}"
            hosts = ["{HOST}"]
            ca_file = "{ca_file}"
            auth = {{ type = "bearer", secret_file = "token" }}
            unseen_changes = "reject"
        """
        direct = {**ENV, "HTTPS_PROXY": tunnel.url, "GH_ENTERPRISE_TOKEN": TOKEN, "SSL_CERT_FILE": ca_file}
        yield Site(github, Parties(request, config, {"token": TOKEN}, direct, ENV))
    assert not github.violations, github.violations
