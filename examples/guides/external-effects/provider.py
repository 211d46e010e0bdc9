"""Stands in for a payment API."""

_charges: dict[str, str] = {}


class Declined(Exception):
    pass


def find(key: str) -> str | None:
    return _charges.get(key)


def charge(key: str, cents: int, timeout: float) -> str:
    if cents > 100_000:
        raise Declined
    return _charges.setdefault(key, f"ch_{len(_charges) + 1}")
