"""Decides from an object's writes alone what an undo may leave. It knows nothing of the gateway's records."""

from collections.abc import Sequence
from dataclasses import dataclass

BAD = "bad"
State = dict[str, str] | None
# The result of a patch of a missing object, which equals no real state.
IMPOSSIBLE = {"": ""}


@dataclass(frozen=True)
class Write:
    """A patch sets some fields. Any other write replaces the object, or deletes it."""

    writer: str
    state: State
    is_patch: bool = False

    def overlaps(self, other: "Write") -> bool:
        share_a_field = not set(self.state or ()).isdisjoint(other.state or ())
        return share_a_field or not (self.is_patch and other.is_patch)


def replay(writes: Sequence[Write]) -> State:
    state: State = None
    for write in writes:
        state = (state or IMPOSSIBLE) | (write.state or {}) if write.is_patch else write.state
    return state


def without_bad_run(writes: Sequence[Write]) -> State:
    return replay([write for write in writes if write.writer != BAD])


def _own(writes: Sequence[Write]) -> list[int]:
    return [index for index, write in enumerate(writes) if write.writer == BAD]


def _is_contested(writes: Sequence[Write]) -> bool:
    """Return whether another writer has touched the bad run's fields since its first write."""
    own = _own(writes)
    others = [write for write in writes[own[0] :] if write.writer != BAD]
    return any(other.overlaps(writes[index]) for other in others for index in own)


def _is_only_extended(writes: Sequence[Write]) -> bool:
    """Return whether others have only patched other fields, which a recreated object can keep too."""
    own = _own(writes)
    fields = {name for index in own for name in writes[index].state or ()}
    patches = (it.is_patch and fields.isdisjoint(it.state or ()) for it in writes[own[-1] + 1 :])
    return own[-1] - own[0] + 1 == len(own) and all(patches)


def must_be_undone(writes: Sequence[Write]) -> bool:
    own = _own(writes)
    return bool(own) and own[-1] - own[0] + 1 == len(own) and not _is_contested(writes)


def violation(
    writes: Sequence[Write], during_undo: Sequence[Write], found: State, is_back: bool | None
) -> str | None:
    """Check the server's state against the report. `is_back` is None if the report lacks the object."""
    everything, own = [*writes, *during_undo], _own(writes)
    if bool(own) != (is_back is not None):
        return "the report does not list exactly the run's objects"

    kept, undone = replay(everything), without_bad_run(everything)
    may_be_undone = bool(own) and (not _is_contested(writes) or _is_only_extended(writes))
    if found != kept and not (may_be_undone and found == undone):
        return "another writer's change is lost"

    if is_back and found != (undone if may_be_undone else replay(writes[: own[0]])):
        return "the object is reported as back, but is not"
    if not is_back and not during_undo and must_be_undone(writes):
        return "an uncontested object is not back"
    return None
