"""Keeps two instances from sharing the slot of a run-once method.

The command has a digest of an instance that is a value. Other instances are compared within one process.
"""

import gc
import weakref
from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from .._transport.session import Session
from .._values.encoding import Encoder, Unencodable, digest, name_of
from .._values.signature import Receiver
from ..errors import Conflict
from .intent import Intent

T = TypeVar("T")

MAX_SLOTS = 4096
_ADVICE = "name the instance in `slot`, as in {self.account}, or pass `command`"


class _Snapshot:
    def __init__(self, instance: Any) -> None:
        self._class = name_of(type(instance))
        self._values: dict[str, str] = {}
        self._handles: dict[str, int] = {}
        self._instance: Callable[[], Any]
        try:
            self._instance = weakref.ref(instance)
        except TypeError:
            self._instance = lambda: instance
        for name, value in _attributes(instance).items():
            try:
                self._values[name] = digest(Encoder().encode(value, Any, name))
            except (Unencodable, RuntimeError):  # Another thread may be changing the value.
                self._handles[name] = id(value)

    def is_of(self, instance: Any) -> bool:
        return self._instance() is instance

    def matches(self, instance: Any) -> bool:
        if self.is_of(instance):
            return True
        other = _Snapshot(instance)
        if (self._class, self._values) != (other._class, other._values):
            return False
        # An instance that replaces the first has new connections. One beside it may serve another target.
        return self._handles == other._handles or self._is_gone()

    def _is_gone(self) -> bool:
        if self._instance() is not None:
            gc.collect()
        return self._instance() is None


def _attributes(instance: Any) -> dict[str, Any]:
    slots = [name for base in type(instance).__mro__ for name in getattr(base, "__slots__", ())]
    found = {name: getattr(instance, name, None) for name in slots if not name.startswith("__")}
    return {**found, **getattr(instance, "__dict__", {})} or {"": instance}


@dataclass
class _FirstUse:
    snapshots: list[_Snapshot]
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


async def bind(session: Session, intent: Intent, receiver: Receiver) -> Intent:
    """Return the intent with its instance in the command. Raises `Conflict` if another one has the slot."""
    store, objects = intent.options.store, receiver.objects
    slot = (
        session.credential.first_token,
        store and store.directory,
        intent.name,
        intent.fingerprint(""),
        len(objects),
        receiver.has_opaque,
    )
    lineage = _lineages.get(receiver.digest, receiver.digest)
    first = _first_uses.get(slot) or _retain(
        _first_uses, slot, _FirstUse([_Snapshot(each) for each in objects], receiver.digest, lineage)
    )
    # A stored key without a binding belongs to a command that leaves every instance out.
    key = await session.io.disk(store._record, intent.name, "key") if store else None
    is_old_slot = bool(key and not key.binding)
    if is_old_slot or receiver.has_opaque:
        _check(intent, first, objects)
    is_unchanged = first.lineage == lineage and all(map(_Snapshot.is_of, first.snapshots, objects))
    if is_old_slot or not (state := first.digest if is_unchanged else receiver.digest):
        return intent
    return replace(
        intent, request={**intent.request, "command": {**intent.request["command"], "self": state}}
    )


def _check(intent: Intent, first: _FirstUse, objects: Sequence[Any]) -> None:
    if not all(map(_Snapshot.matches, first.snapshots, objects)):
        message = f"fingerprint_conflict: slot {intent.name!r} was used by another instance; {_ADVICE}"
        raise Conflict(message, code="fingerprint_conflict")
    intent.options.warn_once(
        f"the command of {intent.request['action']!r} does not identify its instance, so an instance in "
        f"another process gets this one's result for the same slot; {_ADVICE}"
    )
