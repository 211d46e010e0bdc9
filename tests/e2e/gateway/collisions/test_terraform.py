"""Collisions of OpenTofu commands, against an `http` backend without locks."""

import re
import shutil
from contextlib import closing

import pytest

from harness.gateway import MockUpstream, Reply

from ..real.support import program, run_client
from .parties import Parties
from .rows import NOT_PROTECTED, REJECTED, SAFE, Case, Row, cases
from .runner import RIVAL, finish, succeeded

TITLE = "Terraform"
INTRODUCTION = """
    The client is OpenTofu with the `http` backend, and the store has no locks. Each writer applies its own
    resource with `-target`. While an apply holds the gateway's [lock](presets.md#terraform), another run
    cannot start one. That lock does not stop an outside writer.
"""
ENV = {"CHECKPOINT_DISABLE": "1", "TF_INPUT": "0"}
MAIN = """
terraform {
  backend "http" {}
}

resource "terraform_data" "old" {}
resource "terraform_data" "theirs" {}
resource "terraform_data" "mine" {}
"""
APPLY = "tofu apply -auto-approve -target=terraform_data.mine"
PLAN = "tofu plan -target=terraform_data.mine -out=plan"
PULL = "tofu state pull >pulled"
# Renames a resource in the pulled state, and raises its serial as a manual edit must.
EDIT = """sed -E 's/"old"/"mine"/; s/"serial": ?1/"serial":2/' pulled >edited"""


class Store:
    def __init__(self, state=None):
        self.state = state

    def __call__(self, request):
        if request.method == "GET":
            return Reply(200, self.state) if self.state else Reply(404)
        self.state = request.json()
        return Reply(200)


class Agents:
    def __init__(self, upstream, parties, template, case):
        directory, state = template
        self.upstream = upstream
        self.store = upstream.default = Store(state)
        self.agent, self.rival = parties.pair(case)
        for name in ("agent", RIVAL):
            shutil.copytree(directory, parties.home(name), dirs_exist_ok=True)

    def run(self, script):
        return finish(self.agent(["sh", "-ec", script]))

    def interfere(self):
        succeeded(finish(self.rival(APPLY.replace("mine", "theirs").split())))

    def has(self, name):
        return any(each["name"] == name for each in self.store.state["resources"])

    def writes_sent(self):
        return self.upstream.writes

    def read_again(self, rejection):
        named = re.search(r"`(?:terraform|tofu) ([^`]+)`", rejection)
        assert named, f"the rejection names no command: {rejection}"
        succeeded(self.run(f"tofu {named[1]}"))


def row(first, then, landed=lambda agents: agents.has("mine"), **fields):
    rival = {"interfere": Agents.interfere, "survived": lambda agents: agents.has("theirs")}
    return Row(first, "Applies", then, landed=landed, **rival, **fields)


def scripts(first, then):
    return {"prepare": lambda agents: succeeded(agents.run(first)), "write": lambda agents: agents.run(then)}


def is_removed(agents):
    return not agents.has("old")


ALL_SAFE = {"direct": SAFE, "run": SAFE, "outside": SAFE}
READS_AGAIN = {
    "run": NOT_PROTECTED,
    "outside": NOT_PROTECTED,
    "note": "The command reads the state again under its lock before it saves, as an apply does.",
}

ROWS = [
    row("`tofu plan`", "`tofu apply`", **scripts(PLAN, APPLY), **ALL_SAFE, in_ci=[Case.RUN]),
    row("`tofu plan -out`", "Applies the saved plan", **scripts(PLAN, "tofu apply plan"), direct=REJECTED),
    row(
        "`tofu state list`",
        "`tofu state mv`",
        **scripts("tofu state list", "tofu state mv terraform_data.old terraform_data.mine"),
        **ALL_SAFE,
    ),
    row(
        "`tofu state list`",
        "`tofu state rm`",
        is_removed,
        **scripts("tofu state list", "tofu state rm terraform_data.old"),
        **ALL_SAFE,
    ),
    row(
        "`tofu state list`",
        "`tofu import`",
        **scripts("tofu state list", "tofu import terraform_data.mine id"),
        **ALL_SAFE,
    ),
    row(
        "`tofu state pull`",
        "`tofu state push`",
        **scripts(PULL, f"{EDIT}; tofu state push edited"),
        direct=REJECTED,
    ),
    row(
        "`tofu state pull`",
        "`tofu state push -force`",
        **scripts(PULL, f"{EDIT}; tofu state push -force edited"),
        **READS_AGAIN,
    ),
    row(
        "`tofu plan -destroy`",
        "`tofu destroy -auto-approve`",
        is_removed,
        **scripts("tofu plan -destroy", "tofu destroy -auto-approve"),
        **READS_AGAIN,
    ),
]


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    """An initialized directory, and a state with the resource `old`."""
    home = tmp_path_factory.mktemp("template")
    (home / "main.tf").write_text(MAIN)
    with closing(MockUpstream()) as server:
        store = server.default = Store()
        for arguments in (["init"], APPLY.replace("mine", "old").split()[1:]):
            succeeded(
                run_client(home, program("tofu", "opentofu"), *arguments, TF_HTTP_ADDRESS=server.url, **ENV)
            )
    return home, store.state


@pytest.fixture
def parties(request, upstream):
    config = f"""
        [upstreams.states]
        preset = "terraform"
        url = "{upstream.url}"
        unseen_changes = "reject"
    """
    urls = (upstream.url, "https://states.ringfence.test")
    return Parties(request, config, {}, *({**ENV, "TF_HTTP_ADDRESS": f"{url}/prod"} for url in urls))


@pytest.mark.parametrize(("row", "case"), cases(ROWS))
def test_collision(row, case, upstream, parties, template, check_recorded):
    check_recorded(row, case, Agents(upstream, parties, template, case))
