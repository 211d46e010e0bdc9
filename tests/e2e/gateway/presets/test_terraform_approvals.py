"""An apply asks for approval when it takes its lock, before it changes any resource."""

import json

import pytest

from approvals.rules.tenant import Run
from harness import holds_for, wait_until
from harness.selection import first_in_ci

from .exec_support import approve, deny, pending_approval, wait_for_message
from .terraform_support import (
    APPLY,
    TTL,
    TTL_S,
    expired,
    failure,
    succeeded,
)
from .terraform_support import begin as begin
from .terraform_support import checkout as checkout
from .terraform_support import gateway as gateway
from .terraform_support import holders as holders
from .terraform_support import initialized as initialized
from .terraform_support import leases as leases
from .terraform_support import start as start
from .terraform_support import store as store

GATED_SAVES = {"scope": "states/**", "actions": ["save"], "approval": "per_operation"}


def times_asked(process):
    return process.stderr.count("is waiting for approval")


@pytest.fixture(autouse=True)
def gate(tenant):
    tenant.set_rules(GATED_SAVES)


@pytest.fixture
def approvals(tenant):
    return lambda **filters: tenant.approver.items("/v1/approvals", **filters)


@pytest.fixture
def approve_next(tenant):
    return lambda: approve(tenant, pending_approval(tenant))


def test_an_apply_asks_once_before_it_creates_anything(start, checkout, tenant, store, holders):
    apply = start("first", APPLY)
    pending = pending_approval(tenant)
    wait_for_message(apply, f"waiting for approval.*{pending['id']}")
    assert not (checkout("first") / "pid").exists()
    assert "states/prod" in json.dumps(pending)
    # A plan needs no approval, and does not wait for this one.
    assert "1 to add" in succeeded(start("second", "tofu plan"))
    approve(tenant, pending)
    assert "1 added" in succeeded(apply)
    assert (store.owners, times_asked(apply), holders()) == (["first"], 1, [])


@pytest.mark.parametrize("option", first_in_ci("-lock-timeout=2s", ""))
def test_a_denied_apply_creates_nothing(start, checkout, tenant, store, approvals, holders, option):
    apply = start("first", f"{APPLY} {option}")
    deny(tenant, pending_approval(tenant), "release freeze")
    error = failure(apply)
    assert "Error acquiring the state lock" in error and "release freeze" in error, error
    assert not (checkout("first") / "pid").exists()
    assert (store.owners, len(approvals()), holders()) == ([], 1, [])


@pytest.mark.matrix
@pytest.mark.parametrize(
    "command",
    [
        "tofu state mv terraform_data.app terraform_data.moved",
        "tofu destroy -auto-approve",
        "tofu taint terraform_data.app",
    ],
)
def test_the_next_command_of_the_run_needs_its_own_approval(start, tenant, upstream, approve_next, command):
    token = Run(tenant).api.token
    first = start("first", APPLY, token=token)
    approve_next()
    succeeded(first)
    second = start("second", command, token=token)
    pending = pending_approval(tenant)
    assert len(upstream.writes) == 1
    approve(tenant, pending)
    succeeded(second)
    assert len(upstream.writes) == 2


@pytest.mark.matrix
def test_a_save_under_a_lock_from_before_the_rule_asks_and_keeps_the_lock(begin, tenant, store, leases):
    tenant.set_rules()
    first = begin("first", *TTL)
    tenant.set_rules(GATED_SAVES)
    (first.home / "hold").unlink()
    pending = pending_approval(tenant)
    [lease] = leases()
    holds_for("the lock is held", lambda: leases() == [lease] and not store.owners, TTL_S + 1)
    approve(tenant, pending)
    succeeded(first.process)
    assert store.owners == ["first"]


@pytest.mark.matrix
def test_the_console_needs_no_approval(start, approvals):
    assert succeeded(start("first", "echo 1+1 | timeout -s KILL 30 tofu console")).endswith("2\n")
    assert approvals() == []


@pytest.mark.matrix
def test_an_approval_outlasts_a_pause(begin, store, approve_next, holders):
    first = begin("first", *TTL, meanwhile=approve_next)
    with expired(holders, first.pid):
        assert store.owners == []
    assert (first.finish(), store.owners, times_asked(first.process)) == (0, ["first"], 1), (
        first.process.stderr
    )


@pytest.mark.matrix
def test_an_apply_under_the_lease_of_its_run_asks_first(begin, store, approve_next):
    first = begin("first", "--scope", "states/prod", meanwhile=approve_next)
    assert (first.finish(), store.owners, times_asked(first.process)) == (0, ["first"], 1), (
        first.process.stderr
    )


@pytest.mark.matrix
def test_an_apply_behind_another_asks_only_once(begin, start, store, approve_next):
    first = begin("first", meanwhile=approve_next)
    second = start("second", f"{APPLY} -lock-timeout=60s")
    wait_for_message(second, "is locked by")
    assert first.finish() == 0
    approve_next()
    succeeded(second)
    assert (store.owners, times_asked(second)) == (["first", "second"], 1)


@pytest.mark.matrix
def test_the_approval_of_an_abandoned_apply_is_withdrawn(start, checkout, approvals):
    apply = start("first", f"{APPLY} & until [ -e go ]; do sleep 0.1; done; kill -9 $!")
    wait_for_message(apply, "waiting for approval")
    (checkout("first") / "go").touch()
    apply.wait()
    wait_until("no approval is pending", lambda: not approvals(state="pending"))
