"""OpenTofu against a mock state store."""

import pytest

from ..presets.terraform_support import APPLY, succeeded
from ..presets.terraform_support import checkout as checkout
from ..presets.terraform_support import gateway as gateway
from ..presets.terraform_support import initialized as initialized
from ..presets.terraform_support import start as start
from ..presets.terraform_support import store as store
from .support import DENIED, assert_fails, held, install_starter_policy

pytestmark = pytest.mark.matrix

NO_SAVES = {"scope": "states/*", "actions": ["save"], "deny": True}


def test_a_forbidden_apply_creates_nothing(start, checkout, tenant):
    tenant.set_rules(NO_SAVES)
    process = start("first", f"tofu plan && {APPLY}")
    assert_fails(process, DENIED)
    assert "1 to add" in process.stdout
    assert not (checkout("first") / "pid").exists()


@pytest.mark.parametrize(
    "command",
    [
        "tofu destroy -auto-approve",
        "tofu state rm $(tofu state list)",
        "tofu taint $(tofu state list)",
        "tofu state pull | sed s/first/second/g | tofu state push -force -",
    ],
)
def test_a_rule_holds_every_command_that_saves(start, tenant, store, command):
    succeeded(start("first", APPLY))
    before = dict(store.states)
    tenant.set_rules(NO_SAVES)
    assert_fails(start("first", command), DENIED)
    assert store.states == before


def test_the_starter_policy_holds_only_the_deletion_of_a_state(start, tenant, tmp_path):
    install_starter_policy(tenant, "terraform", tmp_path)
    succeeded(start("first", APPLY, env={"TF_HTTP_LOCK_METHOD": "POST", "TF_HTTP_UNLOCK_METHOD": "DELETE"}))
    deletion = start("first", "curl $TF_HTTP_ADDRESS && curl -X DELETE $TF_HTTP_ADDRESS")
    assert held(tenant, deletion)["action"] == "delete"
