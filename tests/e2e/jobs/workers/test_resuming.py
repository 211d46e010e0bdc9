"""An agent reads the history, and its later writes are new."""

import json
from contextlib import suppress

import pytest
import ringfence
from ringfence import OutcomeUnknown, StepError

from harness import REPOSITORY
from harness.gateway import DROP

from .driver import Crash
from .marks import gateway_only, guard_only
from .sdks import needs
from .shop import INVALID


@pytest.mark.matrix_except("guard-python", "explicit-rust")
def test_history_settles_each_write(shop, order):
    with suppress(Crash), order.take() as lease:
        assert lease.resume().text == "This job has no recorded writes."
        shop.script_writes(shop.forward, shop.lose_response, shop.forward, DROP)
        for name in ("ann", "bob", INVALID, "eve"):
            with suppress(OutcomeUnknown):
                order.send(lease, "comment?token=secret", name, name=name)
        raise Crash

    with order.take() as lease:
        history = lease.resume()
        assert shop.forward(shop.front.writes[-1]).status >= 400
        ann, bob, *others = history.writes
        assert ann.outcome == bob.outcome == "done"
        assert {each.outcome for each in others} == {"not_done"} and not history.may_be_incomplete
        line = history.text.splitlines()[2]
        assert line.startswith('2. "bob" POST ') and "secret" not in history.text
        assert {each.response.json()["id"]: f"comment {each.name}" for each in (ann, bob)} == order.rows
        assert line.endswith(f"(attempt 1): done; response: {json.dumps(bob.response.text)}")
        order.send(lease, "comment?token=secret", "ann", name="ann")
    assert order.effects == ["comment ann", "comment bob", "comment ann"]


@pytest.mark.matrix_except("guard-python", "explicit-typescript")
@needs("resumed keys")
def test_only_an_immediate_retry_continues_a_lost_write(shop, order):
    with order.take() as lease:
        lease.resume()
        shop.front.script(shop.lose_response)
        with pytest.raises(OutcomeUnknown):
            order.send(lease, "pay", name="rent")
        with pytest.raises(
            ringfence.InvalidRequest, check=lambda error: error.code == "idempotency_key_missing"
        ):
            order.send(lease, "pay", name="deposit")
        order.send(lease, "pay", name="rent")
    assert order.effects == ["pay"] and order.outcomes == ["done"]


@pytest.mark.matrix_except("guard-python", "explicit-typescript")
@needs("resumed keys")
def test_key_of_an_earlier_attempt_is_refused(order):
    headers = {"Idempotency-Key": order.name}
    with suppress(Crash), order.take() as lease:
        lease.resume()
        assert [order.send(lease, "pay", headers=headers).status_code for _ in range(2)] == [201, 201]
        raise Crash
    with order.take() as lease, pytest.raises(StepError, match="already used this key"):
        lease.resume()
        order.send(lease, "pay", headers=headers)
    assert order.effects == ["pay"]


@pytest.mark.matrix_except("python-*")
@guard_only
@needs("resumed keys")
def test_reworded_write_under_a_used_key_gets_the_first_response(order, lease):
    lease.resume()
    ids = {order.write(lease, "pay", text, headers={"Idempotency-Key": order.name}) for text in "ab"}
    assert ids == order.rows.keys()


@pytest.mark.matrix_except("typescript-*")
@guard_only
def test_job_can_move_from_steps_to_resuming_but_not_back(order):
    with pytest.raises(StepError, match="both"), order.take() as lease:
        order.step(lease, "reserve")
        order.step(lease, "release", undoes="reserve")
        lease.resume()
    with order.take() as lease:
        assert "done, and then undone by write 2" in lease.resume().text
        with pytest.raises(StepError, match="both"):
            order.step(lease, "ship")


@guard_only
@needs("once")
def test_run_once_call_is_in_the_history(order, lease):
    lease.resume()
    lease.once(order.resource, order.name, lambda: "sent")
    assert lease.resume().text.endswith(f"1. write on {order.resource} (attempt 1): done")


@gateway_only
@pytest.mark.parametrize("sdk", ["typescript"])
def test_command_runs_again_only_with_resume_and_its_writes_are_then_new(tenant, order):
    script = """
        const [{ Client, gatewayFetch }, url] = [require(process.argv[1]), process.argv[2]];
        const init = { method: "PUT", body: '{"text": ""}', headers: { "Content-Type": "application/json" } };
        new Client().run("script", (run) => gatewayFetch(run, { url })(url, init))
            .then(() => process.exit(7));
    """
    command = ["node", "-e", script, REPOSITORY / "sdk/typescript", f"{order.url}/decrement"]
    for flags, code in (([], 7), ([], 3), (["--resume"], 7)):
        arguments = ["exec", "--assignment", order.assignment, *flags, "--", *command]
        assert tenant.cluster.cli(*arguments, token=tenant.orchestrator.token, check=False).returncode == code
    assert order.effects == ["decrement"] * 2 and order.take().resume().may_be_incomplete
