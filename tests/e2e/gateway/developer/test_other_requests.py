"""Requests to the protected host that are not git's."""

import pytest

from gateway.confine.account import CURL
from harness import wait_until

from .developer import CONFINE
from .forge import SITE

pytestmark = pytest.mark.matrix


def open_pull_request(repository, token=""):
    credential = f"-H 'Authorization: token {token}'" if token else ""
    fields = "-d title=Fix -d base=main -d head=fix"
    return f"curl -sS --fail-with-body {credential} {fields} {SITE}/api/v1/repos/{repository.name}/pulls"


def test_a_pull_request_is_opened_only_with_the_users_own_token(developer, forge):
    repository = forge.create(hooks=True)
    developer.passes(f"git checkout -qb fix; git change fix; git push {repository.url} main fix")
    path = f"/api/v1/repos/{repository.name}"
    wait_until("Gitea has noticed the push", lambda: not forge.api.get(path).json()["empty"])

    developer.fails(open_pull_request(repository), "404")
    [anonymous] = forge.front.received(lambda request: request.path.endswith("/pulls"))
    assert "authorization" not in anonymous.headers
    assert "unchecked" in developer.passes(open_pull_request(repository, forge.user_token)).notices
    assert [each["title"] for each in forge.api.get(f"{path}/pulls").json()] == ["Fix"]


def test_a_confined_command_is_told_the_remedy(developer, repository, forge):
    outcome = developer.fails(open_pull_request(repository, forge.user_token), "403", CONFINE)
    assert "gateway add" in outcome.output, outcome.output
    assert not forge.front.writes


@pytest.mark.parametrize(
    "endpoint",
    [
        "git-receive-pack",
        "git-receive-pack/",
        "git-receive-pack?a=b",
        "git-receive%2Dpack",
        "/git-receive-pack",
    ],
)
def test_a_push_with_the_users_token_is_not_taken_for_another_request(developer, repository, forge, endpoint):
    before = repository.refs()
    update = f"{before['main']} {repository.git('rev-parse', 'main~')} refs/heads/main\0report-status"
    (developer.directory / "body").write_text(f"{len(update) + 4:04x}{update}0000")
    developer.run("git pack-objects -q --stdout >>body")
    options = f"-u acme:{forge.user_token} -H 'Content-Type: application/x-git-receive-pack-request'"
    outcome = developer.agent(f"{CURL} {options} --data-binary @body '{repository.url}/{endpoint}'")
    assert repository.refs() == before, outcome
