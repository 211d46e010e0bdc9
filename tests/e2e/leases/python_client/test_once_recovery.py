"""Run-once calls that had no effect, or were abandoned, continue without a person."""

import asyncio
import hashlib
import itertools
from unittest.mock import Mock

import anyio
import pytest
import ringfence

from harness import wait_until
from harness.gateway import DROP, Reply

from .support import GATED, SCOPE, approve, pending, waiter

COMMAND = {"ticket": "T-1", "member": "bob"}


@pytest.fixture
def effect():
    return Mock(return_value="added")


@pytest.fixture
def define(client, effect):
    def make(owner=client, **options):
        @owner.once(SCOPE, "add", slot="{ticket}", **options)
        def add(ticket, member="bob"):
            return effect(member)

        return add

    return make


@pytest.fixture
def approving(connect, tenant):
    """Require approval, and return the option that gives it."""
    tenant.set_rules(GATED)
    approver = connect("approver")
    return {"on_approval": lambda approval: approver.approve(approval["id"], approval["fingerprint"])}


@pytest.fixture
def other(cluster, tenant):
    """A client of another principal."""
    with ringfence.Client(cluster.urls, cluster.role("orchestrator", "other", tenant.name).token) as client:
        yield client


def states(client):
    return [operation["state"] for operation in client.operations()]


def test_no_effect_keeps_the_slot_and_its_approval(client, define, effect, approving):
    effect.side_effect = [ringfence.NoEffect(), ConnectionRefusedError(), "added"]
    add = define(no_effect=ConnectionRefusedError, **approving)
    for kind in (ringfence.NoEffect, ConnectionRefusedError):
        with pytest.raises(kind):
            add("T-1")
        assert states(client) == ["queued"]
    assert add("T-1") == add("T-1") == "added"
    assert effect.call_count == 3 and len(list(client.approvals())) == 1


@pytest.mark.matrix
def test_corrected_arguments_succeed_a_call_without_effect(client, define, effect):
    effect.side_effect = [ringfence.NoEffect()] * 2 + ["added"]
    add = define(business_key="{ticket}")
    for member in ("bbo", "obb"):
        with pytest.raises(ringfence.NoEffect):
            add("T-1", member)
    assert add("T-1") == add("T-1") == "added"
    for member in ("bbo", "obb", "eve"):
        with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
            add("T-1", member)
    assert states(client) == ["canceled", "canceled", "succeeded"] and effect.call_count == 3
    first, second, _ = client.operations()
    assert (
        second["key"] == "once-" + hashlib.sha256(f'["{first["key"]}","{first["id"]}"]'.encode()).hexdigest()
    )


@pytest.mark.matrix
def test_call_can_return_to_arguments_that_had_no_effect(client, define, effect, script):
    effect.side_effect = ringfence.NoEffect
    add = define()
    for member in ("ann", "bob", "ann", "bob"):
        with pytest.raises(ringfence.NoEffect):
            add("T-1", member)

    other_process = script(f"""
        add = client.once("{SCOPE}", "add", slot="T-1")(lambda ticket, member: "added")
        print(add("T-1", "ann"))
    """)
    assert (other_process.wait(), other_process.stdout) == (0, "added\n")
    assert add("T-1", "ann") == "added" and effect.call_count == 4
    with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
        add("T-1", "bob")


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("in_run", [False, True])
def test_nested_call_does_not_wait_for_its_caller(client, run, define, in_run):
    owner = run if in_run else client
    add = define(owner, wait=1)
    add("done")

    @owner.once(SCOPE, "review", slot="outer", wait=1)
    def outer():
        for call in (lambda: add("new"), outer):
            with pytest.raises(ringfence.Conflict, match="enclosing run-once function"):
                call()
        return add("done")

    assert outer() == add("new") == "added"


@pytest.mark.anyio
async def test_task_that_a_function_starts_gets_its_turn_afterwards(client):
    tasks = []

    @client.once(SCOPE, "add", slot="{name}")
    async def add(name):
        if name == "outer":
            tasks.append(asyncio.create_task(add("inner")))
            await asyncio.to_thread(waiter, client)
        return name

    assert [await add("outer"), await tasks[0]] == ["outer", "inner"]


@pytest.mark.matrix
@pytest.mark.parametrize("is_retry", [False, True])
def test_call_that_waits_in_another_process_is_not_replaced(client, run, define, effect, script, is_retry):
    if is_retry:
        effect.side_effect = ringfence.NoEffect
        with pytest.raises(ringfence.NoEffect):
            define()("T-1")
    with run.lease(SCOPE):
        first = script(f"""
            add = client.once("{SCOPE}", "add", slot="T-1")(lambda ticket, member: print(member))
            add("T-1", "bob")
        """)
        waiter(client)
        with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
            define(wait=0)("T-1", "eve")
    assert (first.wait(), first.stdout, states(client)) == (0, "bob\n", ["succeeded"])


def test_call_that_waits_for_its_own_run_is_not_replaced(client, run, define, effect, pool):
    with run.lease(SCOPE) as lease:
        first = pool.submit(define(run), "T-1")
        wait_until("the slot is claimed", lambda: states(client))
        with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
            define(lease)("T-1", "eve")
    assert first.result() == "added"
    effect.assert_called_once_with("bob")


@pytest.mark.matrix
def test_call_that_has_given_up_is_replaced_beside_other_waiters(client, run, define, pool):
    with run.lease(SCOPE):
        with pytest.raises(ringfence.Conflict, match="write_set_conflict"):
            define(wait=0)("T-1")
        unrelated = pool.submit(define(), "T-2")
        waiter(client)
        corrected = pool.submit(define(), "T-1", "eve")
        wait_until("the operation is replaced", lambda: "canceled" in states(client))
    assert unrelated.result() == corrected.result() == "added"


def test_racing_corrections_have_one_effect(client, define, effect, pool):
    effect.side_effect = itertools.chain([ringfence.NoEffect()], itertools.repeat("added"))
    with pytest.raises(ringfence.NoEffect):
        define()("T-1")
    calls = [pool.submit(define(), "T-1", member) for member in ("ann", "cem", "dan", "eve")]
    assert sorted(getattr(call.exception(), "code", "") for call in calls).count("") == 1
    assert all(isinstance(call.exception(), ringfence.Conflict | None) for call in calls)
    assert effect.call_count == 2 and set(states(client)[:-1]) == {"canceled"}


def test_canceled_or_denied_command_never_runs(client, connect, tenant, define, effect):
    effect.side_effect = ringfence.NoEffect
    with pytest.raises(ringfence.NoEffect):
        define()("T-1")
    connect("admin").cancel_operation(next(client.operations())["id"])
    with pytest.raises(ringfence.Conflict, match="was canceled"):
        define()("T-1")
    with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
        define(business_key="new")("T-1")
    with pytest.raises(ringfence.NoEffect):
        define()("T-1", "eve")
    with pytest.raises(ringfence.Conflict):
        define()("T-1")

    tenant.set_rules(GATED)
    add = define(approval_wait=0)
    with pytest.raises(ringfence.ApprovalPending):
        add("T-2")
    with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
        add("T-2", "eve")
    connect("approver").deny(pending(client)["id"], "not bob")
    with pytest.raises(ringfence.ApprovalPending):
        add("T-2", "eve")
    with pytest.raises(ringfence.ApprovalDenied):
        add("T-2")
    assert effect.call_count == 2


class CancelAt:
    """Awaits a coroutine, and cancels it at its nth suspension."""

    def __init__(self, coroutine, point, cancel):
        self._coroutine, self._point, self._cancel = coroutine, point, cancel

    def __await__(self):
        resume, value = self._coroutine.send, None
        for count in itertools.count():
            try:
                awaited = resume(value)
            except StopIteration as done:
                return done.value
            if count == self._point:
                asyncio.get_running_loop().call_soon(self._cancel)
            try:
                resume, value = self._coroutine.send, (yield awaited)
            except BaseException as error:
                resume, value = self._coroutine.throw, error


@pytest.mark.matrix
@pytest.mark.parametrize("persistently", [True, pytest.param(False, marks=pytest.mark.long)])
def test_cancellation_at_any_await_leaves_no_unknown_outcome(client, approving, persistently):
    calls, interrupted = [], set()

    @client.once(SCOPE, "add", slot="{point}", **approving)
    async def add(point):
        calls.append(point)
        return "added"

    async def cancel_at(point):
        # A cancel scope also cancels every await of the cleanup, as in Starlette and pydantic-ai.
        with anyio.CancelScope() as scope:
            await CancelAt(add(point), point, scope.cancel if persistently else asyncio.current_task().cancel)
            return False
        return True

    async def sweep():
        for point in itertools.count():
            [was_canceled] = await asyncio.gather(cancel_at(point), return_exceptions=True)
            assert isinstance(was_canceled, bool | asyncio.CancelledError), was_canceled
            interrupted.add(point in calls)
            assert await add(point) == "added" and calls.count(point) == 1
            if not was_canceled:
                return point

    assert asyncio.run(sweep()) > 10 and interrupted == {False, True}
    assert set(states(client)) == {"succeeded"}


@pytest.mark.matrix_except("its response is lost", "lease is revoked")
@pytest.mark.parametrize("fault", ["start is lost", "its response is lost", "lease is revoked", "read fails"])
def test_fault_between_start_and_function_requeues(client, connect, define, effect, relay, approving, fault):
    started, failures, admin = [], iter([Reply(500)]), connect("admin")

    def before(request):
        is_start = request.path.endswith("/start")
        if (is_start and fault == "start is lost") or (started and fault == "read fails"):
            return next(failures, None)

    def after(request):
        if request.path.endswith("/start") and not started:
            started.append(admin.get_lease(request.json()["lease"]))
            if fault == "lease is revoked":
                admin.revoke_lease(started[0]["id"], started[0]["fence"], "test")
                return DROP
            return Reply(500) if fault == "its response is lost" else None

    relay.before, relay.after = before, after
    with pytest.raises(ringfence.Error):
        define(connect(url=relay.url), **approving)("T-1")
    assert states(client) == ["queued"] and not effect.called
    assert define()("T-1") == "added"


def test_idempotent_retry_gets_the_approval_statement(client, approving):
    statements = []

    @client.once(SCOPE, "add", slot="T-1", idempotent=True, **approving)
    def add():
        statements.append(ringfence.current_attempt().headers().get("Ringfence-Approval"))
        if len(statements) == 1:
            raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        add()
    add()
    [operation] = client.operations()
    assert all(statements) and (operation["state"], operation["resolved_by"]) == ("succeeded", None)


def test_abandoned_operation_of_the_same_request_is_executed(client, connect, tenant, define):
    tenant.set_rules(GATED)
    client.create_operation(SCOPE, "add", COMMAND, key="key-of-a-lost-store", business_key="T-1")
    approve(connect("approver"))
    assert define(business_key="{ticket}", wait=0, approval_wait=0)("T-1") == "added"
    assert states(client) == ["succeeded"] and len(list(client.approvals())) == 1


@pytest.mark.matrix
def test_abandoned_operation_is_preempted_and_its_owner_follows(client, other, define, effect):
    effect.side_effect = [ringfence.NoEffect(), "added"]
    add = define(business_key="{ticket}")
    with pytest.raises(ringfence.NoEffect):
        add("T-1")
    assert define(other, business_key="{ticket}", ttl=5)("T-1") == add("T-1") == "added"
    assert states(client) == ["canceled", "succeeded"] and effect.call_count == 2


@pytest.mark.matrix
def test_operation_of_a_live_owner_is_not_preempted(client, other, run, define, effect, pool):
    with run.lease(SCOPE):
        owner = pool.submit(define(business_key="{ticket}"), "T-1")
        wait_until("the owner waits", lambda: client.get_resource(SCOPE)["waiting"])
        rival = pool.submit(define(other, business_key="{ticket}", ttl=5), "T-1", "eve")
        wait_until("the rival waits", lambda: len(client.get_resource(SCOPE)["waiting"]) == 2)
    assert owner.result() == rival.result() == "added" and states(client) == ["succeeded"]
    effect.assert_called_once_with("bob")
