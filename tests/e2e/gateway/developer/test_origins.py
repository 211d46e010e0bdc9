"""`gateway add git` accepts the origins of the code hosts, whose peculiarities the forge imitates."""

import base64
from dataclasses import replace

import pytest

from harness.gateway import Reply

from ..faults.injector import Fault, error
from ..presets.git_servers import HOST
from .developer import Developer
from .forge import SITE

pytestmark = pytest.mark.matrix

BITBUCKET_USER = "x-bitbucket-api-token-auth"


@pytest.fixture
def newcomer(forge, repository, tmp_path, binaries, cleanup):
    """A developer who has no cluster yet."""
    developer = Developer.of(forge, tmp_path, binaries, cleanup)
    developer.seed(repository)
    return developer


def ssh(front, repository):
    return repository.ssh_url


def ssh_alias(front, repository):
    return f"work:{repository.name}.git"


def gitlab(front, repository):
    def redirect(request):
        return Reply(301, headers={"Location": SITE + request.path.replace("/info/", ".git/info/")})

    front.inject(Fault(False, redirect), lambda request: ".git/" not in request.path, times=100)
    return repository.url.removesuffix(".git")


def bitbucket(front, repository):
    prefix = "Basic " + base64.b64encode(f"{BITBUCKET_USER}:".encode()).decode()
    front.inject(error(401), lambda it: not it.headers.get("authorization", "").startswith(prefix), times=100)
    return repository.url.replace(HOST, f"{BITBUCKET_USER}@{HOST}")


def azure(front, repository):
    def forward(request):
        return front.forward(
            replace(request, path=f"/{repository.name}.git{request.path.partition('/_git/app')[2]}")
        )

    front.inject(Fault(False, forward), lambda request: "/_git/app" in request.path, times=1000)
    return f"https://org@{HOST}/org/_git/app"


@pytest.mark.parametrize("origin", [ssh, ssh_alias, gitlab, bitbucket, azure])
def test_an_origin_is_added_and_protected(newcomer, forge, repository, origin):
    newcomer.run(f"git remote set-url origin {origin(forge.front, repository)}")
    newcomer.add_forge(forge)
    newcomer.up()
    newcomer.fails("git change third; git push; git push --force origin HEAD~:main", "forbidden")
    assert "third" in repository.files("main")


@pytest.mark.parametrize("name", ["org/_git/app", "org/app/_git/app"])
def test_both_names_of_an_azure_repository_meet_its_rules(developer, forge, repository, set_rules, name):
    azure(forge.front, repository)
    set_rules({"scope": f"code/{name}/refs/heads/closed", "deny": True})
    for number, path in enumerate(("org/_git/app", "org/app/_git/app")):
        push, branch = f"git push {SITE}/{path}", f"{repository.name}-{number}"
        developer.fails(f"{push} main:{branch}; {push} main:closed", "forbidden", f"--allow 'code/{name}/**'")
        assert developer.json(f"op list --resource code/{name}/refs/heads/{branch}")["items"]
