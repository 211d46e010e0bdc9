"""Keeps two instances from sharing the slot of a run-once method, with a digest of `self` in the command."""

import weakref
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from .._transport.session import Session
from .._values.signature import Receiver
from ..errors import InvalidRequest
from .intent import Intent

T = TypeVar("T")

MAX_SLOTS = 4096


def _reference(instance: Any) -> Callable[[], Any]:
    try:
        return weakref.ref(instance)
    except TypeError:
        return lambda: instance


@dataclass
class _FirstUse:
    instances: list[Callable[[], Any]]
    digest: str | None
    lineage: object


_first_uses: OrderedDict[Hashable, _FirstUse] = OrderedDict()
# Digests share a lineage if only run-once calls led from one to the other, as when a method counts its calls.
_lineages: OrderedDict[str | None, object] = OrderedDict()


def _retain(table: OrderedDict[Any, T], key: Hashable, value: T) -> T:
    if len(table) > MAX_SLOTS:
        table.popitem(last=False)
    return table.setdefault(key, value)


def note_change(before: Receiver, after: Receiver) -> None:
    """Record that a call has changed its own instance."""
    if before.digest != after.digest:
        _retain(_lineages, after.digest, _lineages.get(before.digest, before.digest))


def bind(session: Session, intent: Intent, receiver: Receiver) -> Intent:
    """Return the intent with its instance in the command. Raises `InvalidRequest` unless that is a value."""
    if receiver.has_opaque:
        raise InvalidRequest(
            f"cannot identify the instance or the bound arguments of {intent.request['action']!r}, so "
            "another would get this one's result; name the instance in `slot`, as in {self.account}, or pass "
            "`command=`"
        )

    objects, lineage = receiver.objects, _lineages.get(receiver.digest, receiver.digest)
    slot = (session.credential.first_token, intent.name, intent.fingerprint(""), len(objects))
    first = _retain(_first_uses, slot, _FirstUse([*map(_reference, objects)], receiver.digest, lineage))
    is_same = all(earlier() is each for earlier, each in zip(first.instances, objects, strict=True))
    state = first.digest if is_same and first.lineage == lineage else receiver.digest
    return replace(
        intent, request={**intent.request, "command": {**intent.request["command"], "self": state}}
    )
