"""Finds the freeze that stops a grant."""

from collections.abc import Iterator

from .._common.rejection import Json


def freeze_reason(grant: Json, freezes: list[Json]) -> str | None:
    """A grant from after a freeze began says itself whether that stops it, even if the stream is behind."""
    if grant.get("frozen"):
        return str(grant["frozen"])
    for freeze in freezes:
        frozen = freeze["scope"]
        if freeze["number"] > grant.get("last_freeze", 0) and (
            frozen is None or any(_contains(frozen, it) or _contains(it, frozen) for it in _written(grant))
        ):
            return str(freeze["reason"])
    return None


def _written(grant: Json) -> Iterator[str]:
    """Return the scopes that a grant may write. In a compact grant, the empty name is the parent itself."""
    for entry in (*grant["scopes"], *grant.get("groups", ())):
        if entry["m"] != "s":
            yield from (f"{entry['s']}/{name}" if name else entry["s"] for name in entry.get("n", [""]))


def _contains(outer: str, inner: str) -> bool:
    return outer == inner or (outer.endswith("/**") and f"{inner}/".startswith(outer.removesuffix("**")))
