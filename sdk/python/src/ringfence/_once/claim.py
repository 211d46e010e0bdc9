"""Finds the operation that stands for a slot.

A slot is a chain of operations. If one is canceled, or has only found that its object exists, a call with
another command continues under a key derived from it. Every process therefore reaches the same operation, and
only the last can have an effect.
"""

from dataclasses import dataclass

from .._common.types import Json
from .._lease.step_context import current_step
from .._transport.operations import find
from .._transport.session import Session
from ..errors import Conflict, Error, Gone, NotFound
from .callers import has_caller
from .intent import Intent, derive_key
from .rejections import has_found_existing_object
from .upgrade import is_imported, is_imported_call

WITHOUT_EFFECT = ("failed", "canceled")


@dataclass
class Claim:
    operation: Json
    is_own: bool = True
    """Whether the operation is the slot's, rather than one that holds the call's business key."""
    may_execute: bool = True
    may_preempt: bool = False


async def claim(session: Session, intent: Intent, key: str, own_lease: str | None) -> Claim:
    """Claim the slot whose first key is `key`."""
    while True:
        try:
            operation = await _post_claim(session, intent, key)
        except Conflict as error:
            if error.code != "fingerprint_conflict":
                raise
            other = await _holder_of_key(session, error)
            if other and is_imported(other) and is_imported_call(other, intent):
                return Claim(other, may_execute=False)
            if not other or is_imported(other) or not await _make_way(session, intent, other, own_lease):
                raise intent.conflict(error.problem) from None
            key = derive_key(key, other["id"])
            continue
        if operation["outcome"] == "reused":
            return await follow(session, intent, operation, may_preempt=True)
        return Claim(operation)


async def _post_claim(session: Session, intent: Intent, key: str) -> Json:
    if step := current_step():
        await step.announce(session, key=key)
    return dict(await session.post("/v1/operations", intent.request, key))


async def _holder_of_key(session: Session, conflict: Conflict) -> Json | None:
    """Return the operation that a claim conflicts with, unless it is past its retention."""
    if "operation" not in conflict.problem:
        return None
    try:
        return dict(await session.get(f"/v1/operations/{conflict.problem['operation']}"))
    except (Gone, NotFound):
        return None


async def _make_way(session: Session, intent: Intent, operation: Json, own_lease: str | None) -> bool:
    """Cancel the slot's operation if it is queued without a caller. Return whether it has made way."""
    path = f"/v1/operations/{operation['id']}"
    # With the same command, only the business key differs, and that must not undo a denial.
    if intent.is_command_of(operation):
        return False
    if operation["state"] == "queued" and not await has_caller(session, intent.slot, operation, own_lease):
        try:
            operation = await session.post(f"{path}/cancel", {"replaced": True})
        except Error as error:
            if error.status not in (403, 409):
                raise
    return operation["state"] == "canceled" or has_found_existing_object(operation)


async def follow(session: Session, intent: Intent, operation: Json, may_preempt: bool) -> Claim:
    """Return the claim on an operation that holds the business key. The same request can execute it."""
    is_same = (
        intent.is_command_of(operation)
        and operation.get("expected_version") == intent.request.get("expected_version")
        # A key finds only operations of the caller's principal.
        and (await find(session, operation["key"]) or {}).get("id") == operation["id"]
    )
    if is_same and operation["state"] in ("awaiting_approval", "queued"):
        # This requests a new approval if the first one can no longer be used.
        operation = await _post_claim(session, intent, operation["key"])
    return Claim(operation, is_own=False, may_execute=is_same, may_preempt=may_preempt and not is_same)


async def continuation(session: Session, intent: Intent, canceled: Json) -> str | None:
    """Return the key under which a canceled command continues, or `None` if the slot ends with it.

    A command that only made way for other arguments can return, but one that a person canceled cannot. Raises
    `Conflict` if other arguments have followed such a command.
    """
    key = derive_key(canceled["key"], canceled["id"])
    if canceled.get("cancel_reason") == "replaced":
        return key
    if await find(session, key):
        raise intent.conflict({"operation": canceled["id"]})
    return None


async def business_key_holder(session: Session, intent: Intent) -> Json | None:
    """Return the operation that holds the call's business key, without claiming it."""
    request = intent.request
    if "business_key" not in request:
        return None
    listed = session.pages(
        "/v1/operations", business_key=request["business_key"], resource=request["resource"]
    )
    holders = [
        operation
        async for operation in listed
        if (operation["resource"], operation["action"]) == (request["resource"], request["action"])
        and operation["state"] not in WITHOUT_EFFECT
    ]
    return holders[0] if holders else None
