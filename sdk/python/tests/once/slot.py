"""One slot of a run-once function, on a scripted cluster that by default accepts every request."""

from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, NoReturn, cast

import httpx

from ringfence import NoEffect, current_attempt
from ringfence._common.dual import block
from ringfence._common.log import log
from ringfence._common.types import Json
from ringfence._lease.evidence import count_write
from ringfence._once.execution import Execution, Owner
from ringfence._once.intent import Intent, Options, derive_key
from ringfence.fingerprint import fingerprint

from ..support import Cluster

KEY = derive_key("charge", "order-1")
SUCCESSOR_KEY = derive_key(KEY, "op_1")
CHARGED = {"state": "succeeded", "result": {"body": "charged"}}

APPROVAL = "GET /v1/approvals/apr_1"
CLAIM = "POST /v1/operations"
READ = "GET /v1/operations/op_1"
START = "POST /v1/operations/op_1/start"
RESUME = "POST /v1/operations/op_1/resume"
COMPLETE = "POST /v1/operations/op_1/complete"
RESOLVE = "POST /v1/operations/op_1/resolve"
REQUEUE = "POST /v1/operations/op_1/requeue"
MARK_UNKNOWN = "POST /v1/operations/op_1/unknown"
CANCEL = "POST /v1/operations/op_1/cancel"
PREEMPT = "POST /v1/operations/op_1/preempt"


def operation(state: str, **fields: object) -> Json:
    return {
        "id": "op_1",
        "key": KEY,
        "state": state,
        "outcome": "created",
        "tenant": "default",
        "resource": "orders/1",
        "action": "charge",
        "fingerprint": fingerprint("default", "orders/1", "charge", {"cents": 100}),
        "executor": {"run": "run_1"},
        **fields,
    }


def raising(error: BaseException) -> Callable[[], NoReturn]:
    def function() -> NoReturn:
        raise error

    return function


def rejected(
    *responses: httpx.Response, then: Callable[[], object] = lambda: "ignored"
) -> Callable[[], object]:
    """Return a function whose writes a guard rejects. It notes them as `GuardAuth` does."""

    def function() -> object:
        for each in responses:
            reject = count_write()
            reject()
            current_attempt()._rejections.append(each)
        return then()

    return function


class Slot:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.lease = cluster, cluster.held_lease()
        self.request: Json = {"resource": "orders/1", "action": "charge", "command": {"cents": 100}}
        self.runs = 0
        """How often the function has run."""
        self.options = Options(
            lease_fields={"ttl_ms": 1000},
            wait_s=2,
            approval_wait=None,
            on_approval=None,
            idempotent=False,
            accept=frozenset(),
            no_effect=(NoEffect,),
        )

        cluster.on(CLAIM, operation("queued"))
        cluster.on(START, operation("running"))
        cluster.on(RESUME, operation("unknown"))
        cluster.on(CANCEL, operation("canceled"))
        for route in (COMPLETE, RESOLVE, REQUEUE, MARK_UNKNOWN, PREEMPT):
            cluster.on(route, {})

    def configure(self, **options: Any) -> None:
        self.options = replace(self.options, **options)

    def join_job(self) -> None:
        self.lease.run.job = cast(Any, SimpleNamespace(debug=log.debug))

    def call(self, function: Callable[[], object] = lambda: "charged", returns: object = Any) -> Any:
        def counted() -> object:
            self.runs += 1
            return function()

        owner = Owner(self.cluster.session, self.lease.run, self.lease)
        return block(Execution(owner, self._intent(counted, returns)).result())

    def _intent(self, function: Callable[[], object], returns: object = Any) -> Intent:
        return Intent(self.options, "order-1", self.request, function, returns)
