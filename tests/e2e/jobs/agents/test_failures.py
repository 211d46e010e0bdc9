"""Failed, unconfirmed and half-done calls in both SDKs, without a framework."""

import pytest

from harness.gateway import Reply

from .shop import no_fault, throttle, time_out


def steps(worker, *actions, **options):
    return [{"step": action, "effect": worker.post(action), **options} for action in actions]


@pytest.mark.matrix_except("python-False", "typescript-True")
@pytest.mark.parametrize("is_named", [False, True])
def test_a_write_that_only_a_lookup_confirms_is_reported_as_a_success(take, order, is_named):
    worker, order.network_faults = take(), [time_out]
    pay = worker.post("pay") | {"unchecked": True}
    body = [{"step": "pay", "effect": pay} if is_named else pay]
    first = worker.call("add", body, reply="a")
    result = "row 1 pay" if is_named else "has succeeded, but its result is lost"
    assert result in first.text

    worker = take()
    assert worker.call("add", body, reply="a") == first
    hold = worker.call("add", body)
    assert hold.is_held and "timed out" not in hold.text and order.rows == ["pay"]
    assert result in hold.text


@pytest.mark.matrix_except("python")
def test_a_definite_refusal_is_returned(take, order):
    order.service_faults = [lambda _: Reply(422)]
    take().add("pay")

    finished = take().finish()
    assert [(call["state"], call["status"]) for call in finished.calls] == [("refused", 422)]
    assert order.is_finished


@pytest.mark.parametrize("cause", ["exception", "unguarded", "throttled before a fallback"])
def test_another_failure_is_no_refusal(take, order, cause):
    worker, missing = take(), lambda _: Reply(404)
    pay = worker.post("pay") | {"unchecked": True}
    tool, body, order.service_faults = {
        "exception": ("add", [{"raise": "bug"}], []),
        "unguarded": ("sql", [pay, {"raise": "NoEffect"}], [missing]),
        "throttled before a fallback": ("add", [pay, worker.post("pay", "keyless")], [throttle, missing]),
    }[cause]
    worker.call(tool, body)
    assert worker.finish().error == "Unfinished"


def test_a_route_that_the_gateway_lacks_is_a_refusal(take):
    worker = take()
    worker.call("add", [worker.post("pay", "nowhere")])
    assert worker.finish().unapplied == [("refused", 0)]


@pytest.mark.matrix_except("typescript")
def test_a_half_done_call_continues_with_its_steps(take, order):
    worker, order.service_faults = take(), [no_fault, lambda _: Reply(422)]
    assert worker.call("add", steps(worker, "close", "mail")).error

    worker = take()
    assert [call["status"] for call in worker.finish().calls] == [422]
    hold = worker.add("ship")
    assert "half done: only these steps have written: close" in hold.text and hold.text.endswith("* add {}")

    omitted = worker.call("add", steps(worker, "close"), hold)
    assert "did not run: mail" in omitted.text and worker.finish().error == "Unfinished"

    done = worker.call("add", steps(worker, "mail", "close"), worker.add("ship"))
    assert done.text == "row 1 close"
    worker.add("ship", done)
    worker.finish()
    assert order.rows == ["close", "mail", "ship"] and order.is_finished


def test_a_call_stays_open_if_its_tool_ignores_a_failed_step(take, order):
    worker, order.service_faults = take(), [throttle]
    assert "did not run: close" in worker.call("add", steps(worker, "close", "mail", caught=True)).text
    assert worker.finish().error == "Unfinished"


@pytest.mark.matrix_except("*-already used", "*-outside a step")
@pytest.mark.parametrize("remedy", ["lease.step(", "already used", "outside a step", "`guarded`"])
def test_a_mistake_in_a_tools_steps_names_its_remedy(take, order, remedy):
    worker = take()
    tool, body = {
        "lease.step(": ("add", [worker.post("close"), worker.post("mail")]),
        "already used": ("add", steps(worker, "close", "close")),
        "outside a step": ("add", [worker.post("close"), *steps(worker, "mail")]),
        "`guarded`": ("sql", steps(worker, "mail")),
    }[remedy]
    result = worker.call(tool, body)
    assert result.error == "StepError" and remedy in result.text
    assert take().finish().error and "mail" not in order.rows


def test_a_job_does_not_finish_after_a_write_outside_a_step(take, order):
    worker = take()
    assert worker.send("unwrapped", body=worker.post("pay")).error == "StepError"
    assert worker.finish().error == "StepError" and not order.is_finished
