"""The `terraform` preset, with OpenTofu and a state store that has no locks."""

import json
import os
import re
import shlex
import signal

import pytest

from approvals.rules.tenant import Run
from harness import holds_for, wait_until
from harness.selection import in_ci

from ..real.support import program, run_client
from .terraform_support import (
    ADDRESS,
    APPLY,
    ENV,
    MAIN,
    PASSWORD,
    TTL,
    TTL_S,
    expired,
    failure,
    succeeded,
    wait_for_expiry,
)
from .terraform_support import begin as begin
from .terraform_support import checkout as checkout
from .terraform_support import gateway as gateway
from .terraform_support import holders as holders
from .terraform_support import initialized as initialized
from .terraform_support import leases as leases
from .terraform_support import start as start
from .terraform_support import store as store

UID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
# OpenTofu prints these if a step is slow.
PROGRESS = r"(?m)^((Acquiring|Releasing) state lock\.|.*: Still \w+\.\.\.).*\n"


@pytest.mark.matrix
@pytest.mark.parametrize("method", ["POST", "PUT"])
def test_the_commands_are_the_same_as_directly(start, checkout, store, upstream, tenant, holders, method):
    store.method, tofu = method, program("tofu", "opentofu")
    credentials = {"TF_HTTP_USERNAME": "tofu", "TF_HTTP_PASSWORD": PASSWORD}

    def observe(code, stdout, stderr, path):
        text = "\0".join([stdout, stderr, store.states.get(path, b"").decode()])
        return code, re.sub(rf"{UID}|after \d+s", "*", re.sub(PROGRESS, "", text)).split("\0")

    for command, owner, printed in [
        ("init", "first", "successfully initialized"),
        ("apply -auto-approve", "first", "1 added, 0 changed, 0 destroyed"),
        ("plan", "first", "No changes"),
        ("apply -auto-approve", "second", "1 added, 0 changed, 1 destroyed"),
        ("state list", "second", "terraform_data.app"),
        ("state pull", "second", '"second"'),
        ("destroy -auto-approve", "second", "1 destroyed"),
    ]:
        env = {"TF_HTTP_UPDATE_METHOD": method, "TF_VAR_owner": owner}
        if command == "state pull":
            env["TF_CLI_ARGS"] = ""
        direct_env = ENV | env | credentials | {"TF_HTTP_ADDRESS": f"{upstream.url}/direct"}
        direct = run_client(checkout("direct"), tofu, *command.split(), **direct_env)
        assert direct.returncode == 0 and printed in direct.stdout, direct.stderr
        process = start("proxied", f"tofu {command}", "--allow", "states/prod", env=env)
        expected = observe(0, direct.stdout, direct.stderr, "/direct")
        assert observe(process.wait(), process.stdout, process.stderr, "/prod") == expected
        assert holders() == []

    # Neither a lock nor its `?ID=` reached the store.
    saves = [(each.method, each.path) for each in upstream.writes]
    assert saves == [(method, "/direct"), (method, "/prod")] * 3
    operations = tenant.auditor.items("/v1/operations")
    assert [(each["resource"], each["action"], each["state"]) for each in operations] == [
        ("states/prod", "save", "succeeded")
    ] * 3


@pytest.mark.matrix
def test_lock_addresses_and_methods_of_the_user_work(begin, start, store, holders):
    env = {
        "TF_HTTP_LOCK_ADDRESS": f"{ADDRESS}/lock",
        "TF_HTTP_LOCK_METHOD": "POST",
        "TF_HTTP_UNLOCK_ADDRESS": f"{ADDRESS}/lock",
        "TF_HTTP_UNLOCK_METHOD": "DELETE",
    }
    first = begin("first", env=env)
    assert "Error acquiring the state lock" in failure(start("second", APPLY))
    assert (first.finish(), store.owners, holders()) == (0, ["first"], [])


@pytest.mark.matrix
@pytest.mark.parametrize(
    "settings",
    [
        "LOCK_METHOD=POST UNLOCK_METHOD=DELETE",
        "LOCK_METHOD=PUT LOCK_ADDRESS=@/lock UNLOCK_METHOD=DELETE UNLOCK_ADDRESS=@/lock",
        "LOCK_METHOD=POST LOCK_ADDRESS=@/lock UNLOCK_METHOD=POST UNLOCK_ADDRESS=@/unlock",
    ],
)
def test_a_lock_with_another_method_never_reaches_the_store(start, upstream, store, holders, settings):
    env = dict(f"TF_HTTP_{each}".replace("@", ADDRESS).split("=") for each in settings.split())
    succeeded(start("first", APPLY, env=env))
    assert (len(upstream.writes), store.owners, holders()) == (1, ["first"], [])


@pytest.mark.matrix
def test_a_backend_with_its_own_authorization_header_works(launch, gateway, checkout, store):
    home = checkout("first")
    headers = '"http" { headers = { Authorization = "Bearer unused" } }'
    (home / "main.tf").write_text(MAIN.replace('"http" {}', headers))
    command = ["sh", "-ec", f"tofu init; {APPLY} -var owner=first"]
    succeeded(launch(gateway, command, home=home, env=ENV | {"TF_HTTP_ADDRESS": ADDRESS}))
    assert store.owners == ["first"]


@pytest.mark.matrix
def test_an_address_in_the_backend_block_is_locked_too(launch, gateway, checkout, start, store, holders):
    home = checkout("first")
    addresses = "".join(f'\n{name}address = "{ADDRESS}"' for name in ("", "lock_", "unlock_"))
    (home / "main.tf").write_text(MAIN.replace('"http" {}', f'"http" {{{addresses}\n}}'))
    (home / "hold").touch()
    command = ["sh", "-ec", f"tofu init; {APPLY} -var owner=first"]
    first = launch(gateway, command, home=home, env=ENV)
    wait_until("the apply has begun", (home / "pid").exists)
    assert len(holders()) == 1
    (home / "hold").unlink()
    succeeded(first)
    assert store.owners == ["first"]


@pytest.mark.matrix
@pytest.mark.parametrize("is_same_run", [False, True], ids=["another run", "the same run"])
def test_a_second_apply_reports_who_holds_the_lock(begin, start, tenant, store, holders, is_same_run):
    run = Run(tenant)
    first = begin("first", token=run.api.token)
    error = failure(start("second", APPLY, token=run.api.token if is_same_run else None))
    assert "Error acquiring the state lock" in error
    assert re.search(rf"Lock Info: ID: \S+ .*{run.id} .*OperationTypeApply by \S+@", error), error
    assert [each["run"] for each in holders()] == [run.id]
    assert (first.finish(), store.owners, holders()) == (0, ["first"], [])


@pytest.mark.matrix
def test_an_apply_with_a_lock_timeout_follows_the_holder(begin, start, store):
    first = begin("first")
    second = start("second", f"{APPLY} -lock-timeout=60s")
    wait_until("the second apply waits", lambda: "Acquiring state lock" in second.stdout)
    assert first.finish() == 0
    assert "1 added, 0 changed, 1 destroyed" in succeeded(second)
    assert store.owners == ["first", "second"]


@pytest.mark.matrix
def test_a_lock_holds_back_only_the_writers_of_its_state(begin, start, store):
    succeeded(start("first", APPLY))
    second = begin("second")
    assert succeeded(start("reader", "tofu state list")) == "terraform_data.app\n"
    succeeded(start("other", APPLY, env={"TF_HTTP_ADDRESS": f"{ADDRESS}-eu"}))
    assert (second.finish(), store.owners) == (0, ["first", "other", "second"])


@pytest.mark.matrix
def test_an_apply_that_outlasts_the_ttl_keeps_its_lock(begin, start, store, leases):
    first = begin("first", *TTL)
    [lease] = leases()
    holds_for("the lock is held", lambda: leases() == [lease], TTL_S + 1)
    assert "Error acquiring the state lock" in failure(start("second", APPLY))
    assert (first.finish(), store.owners, leases()) == (0, ["first"], [])


@pytest.mark.matrix
def test_killing_exec_frees_the_lock_within_the_ttl(begin, start, store, holders):
    first = begin("first", *TTL)
    assert len(holders()) == 1
    os.kill(first.process.pid, signal.SIGKILL)
    wait_for_expiry(holders)
    succeeded(start("second", APPLY))
    assert store.owners == ["second"]


@pytest.mark.matrix
def test_killing_only_opentofu_frees_the_lock_within_the_ttl(begin, start, store, holders):
    script = f"{APPLY}; while [ -e hold ]; do sleep 0.1; done; {APPLY}"
    first = begin("first", *TTL, command=script)
    assert len(holders()) == 1
    os.kill(first.pid, signal.SIGKILL)
    wait_for_expiry(holders)
    succeeded(start("second", APPLY))
    assert first.process.running
    # The run that lost its lock can take it again.
    assert (first.finish(), store.owners) == (0, ["second", "first"]), first.process.stderr


@pytest.mark.matrix
def test_an_interrupted_apply_saves_and_unlocks(begin, store, holders):
    first = begin("first", "--ttl", "60s")
    os.kill(first.process.pid, signal.SIGINT)
    assert first.process.wait() != 0 and "Interrupt received" in first.process.stdout
    assert (store.owners, holders()) == (["first"], [])


@pytest.mark.matrix_except("*another run*")
@pytest.mark.parametrize("has_finished", in_ci([True, False], False), ids=["finished", "applying"])
@pytest.mark.parametrize("is_same_run", [False, True], ids=["another run", "the same run"])
@pytest.mark.parametrize("paused", in_ci(["tofu", "exec", "tofu and exec"], "tofu"))
def test_a_paused_apply_cannot_save_over_its_successor(
    begin, tenant, store, holders, leases, paused, is_same_run, has_finished
):
    token = Run(tenant).api.token if is_same_run else None
    first = begin("first", *TTL, token=token)
    pids = [pid for name, pid in (("tofu", first.pid), ("exec", first.process.pid)) if name in paused]
    with expired(holders, *pids):
        second = begin("second", token=token)
        if has_finished:
            assert second.finish() == 0, second.process.stderr
        held = leases()
    first.finish()
    assert "Failed to save state" in failure(first.process)
    assert '"first"' in (first.home / "errored.tfstate").read_text()
    assert re.search(r"(?m)^ringfence: POST \S+ was rejected: .*lock", first.process.stderr)

    # The late UNLOCK did not release the successor's lock.
    assert leases() == held and len(held) == (0 if has_finished else 1)
    if not has_finished:
        assert second.finish() == 0, second.process.stderr
    assert store.owners == ["second"]


@pytest.mark.matrix
@pytest.mark.parametrize("paused", ["tofu", "exec", "tofu and exec"])
def test_a_paused_apply_without_a_rival_saves_its_state(begin, start, store, holders, paused):
    first = begin("first", *TTL)
    pids = [pid for name, pid in (("tofu", first.pid), ("exec", first.process.pid)) if name in paused]
    with expired(holders, *pids):
        succeeded(start("other", APPLY, env={"TF_HTTP_ADDRESS": f"{ADDRESS}-eu"}))
    assert (first.finish(), store.owners, holders()) == (0, ["other", "first"], []), first.process.stderr
    assert "0 added, 0 changed, 0 destroyed" in succeeded(start("first", APPLY))


@pytest.mark.matrix
def test_an_expired_lock_is_not_taken_again_after_an_outside_write(begin, start, store, holders):
    succeeded(start("earlier", APPLY))
    first = begin("first", *TTL)
    with expired(holders, first.pid):
        state = json.loads(store.states["/prod"])
        store.states["/prod"] = json.dumps(state | {"serial": state["serial"] + 1}).encode()
    assert (first.finish(), store.owners, holders()) == (1, ["earlier"], [])


def test_a_revoked_lock_is_not_taken_again(begin, tenant, store, holders):
    first = begin("first")
    [lock] = holders()
    revoke = f"lease revoke {lock['lease']} --fence {lock['fence']} --reason stuck"
    tenant.cluster.cli(*revoke.split(), token=tenant.admin.token)
    assert (first.finish(), store.owners, holders()) == (1, [], [])


def shown_lock(process):
    return re.search(r"Lock Info: ID: (\S+)", failure(process))[1]


@pytest.mark.matrix
def test_force_unlock_frees_a_lock_of_the_run_and_fences_its_holder(begin, start, tenant, store, holders):
    token = Run(tenant).api.token
    first = begin("first", token=token)
    unlock = f"tofu force-unlock -force {shown_lock(start('second', APPLY, token=token))}"
    assert "successfully unlocked" in succeeded(start("second", unlock, token=token))
    assert holders() == []
    succeeded(start("second", APPLY, token=token))
    first.finish()
    assert "Failed to save state" in failure(first.process)
    assert store.owners == ["second"]


@pytest.mark.matrix
def test_force_unlock_by_another_run_names_the_command_that_frees_the_lock(
    begin, start, tenant, store, leases
):
    first = begin("first")
    [lease] = leases()
    unlock = start("second", f"tofu force-unlock -force {shown_lock(start('second', APPLY))}")
    assert "Failed to unlock" in failure(unlock) and leases() == [lease]
    revoke = re.search(r"`ringfence (lease revoke [^`]+)`", unlock.stderr)[1]
    tenant.cluster.cli(*shlex.split(revoke), token=tenant.admin.token)
    succeeded(start("second", APPLY))
    assert (first.finish(), store.owners) == (1, ["second"])


@pytest.mark.matrix
def test_force_unlock_with_another_id_fails_and_leaves_the_lock(begin, start, tenant, store, leases):
    token = Run(tenant).api.token
    first = begin("first", token=token)
    [lease] = leases()
    assert "Failed to unlock" in failure(start("second", "tofu force-unlock -force 1234", token=token))
    assert (leases(), first.finish(), store.owners) == ([lease], 0, ["first"])


@pytest.mark.matrix
def test_an_apply_without_the_lock_cannot_save_until_its_state_is_pushed_with_one(start, store):
    process = start("first", f"{APPLY} -lock=false")
    assert "Failed to save state" in failure(process)
    assert "lock_address" in process.stderr and store.owners == []
    succeeded(start("first", "tofu state push errored.tfstate"))
    assert store.owners == ["first"]


ONCE = ("--scope", "states/prod=apply,lock,save", "--once", "apply-a1b2c3")


def test_once_runs_an_apply_under_its_own_lease_and_only_once(begin, start, tenant, store, holders):
    first = begin("first", *ONCE)
    assert len(holders()) == 1
    assert "Error acquiring the state lock" in failure(start("second", APPLY))
    assert (first.finish(), holders()) == (0, []), first.process.stderr
    succeeded(start("second", APPLY))

    again = start("first", f"exec {APPLY}", *ONCE)
    assert "succeeded" in succeeded(again) + again.stderr
    assert store.owners == ["first", "second"]
    [operation] = (each for each in tenant.auditor.items("/v1/operations") if each["action"] == "apply")
    assert operation["state"] == "succeeded"


@pytest.mark.matrix
def test_the_lease_of_a_run_outlives_the_locks_that_it_covers(begin, store, leases):
    script = f"{APPLY} -var owner=earlier >/dev/null; rm pid; touch hold; exec {APPLY}"
    first = begin("first", "--scope", "states/prod", command=script)
    [lease] = leases()
    (first.home / "hold").unlink()
    wait_until("the next apply has begun", lambda: all((first.home / f).exists() for f in ("hold", "pid")))
    assert leases() == [lease]
    assert (first.finish(), store.owners) == (0, ["earlier", "first"])


@pytest.mark.matrix
def test_a_killed_apply_under_once_is_unknown_and_is_not_run_again(begin, start, tenant, store, holders):
    first = begin("first", *ONCE, *TTL)
    os.kill(first.process.pid, signal.SIGKILL)
    wait_for_expiry(holders)
    wait_until("the apply is unknown", lambda: tenant.auditor.items("/v1/operations", state="unknown"))
    (first.home / "hold").unlink()
    again = start("first", f"exec {APPLY}", *ONCE, *TTL)
    assert again.wait() == 3 and "unknown" in again.stdout + again.stderr
    assert store.owners == []


def freeze(tenant):
    tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident 7"})


@pytest.mark.matrix
def test_a_freeze_rejects_the_lock_with_its_reason(start, tenant, store, holders):
    freeze(tenant)
    error = failure(start("first", APPLY))
    assert "Error acquiring the state lock" in error and "incident 7" in error, error
    assert (store.owners, holders()) == ([], [])


@pytest.mark.matrix
def test_a_freeze_during_an_apply_rejects_its_save(begin, tenant, store):
    first = begin("first")
    freeze(tenant)
    first.finish()
    assert "Failed to save state" in failure(first.process)
    assert "incident 7" in first.process.stderr and store.owners == []


def test_a_run_cannot_lock_a_state_outside_its_allow_list(start, store, holders):
    error = failure(start("first", APPLY, "--allow", "states/staging"))
    assert "Error acquiring the state lock" in error and "states/prod" in error, error
    assert (store.owners, holders()) == ([], [])
