"""Compares the statements of a direct read with the tables of its resource.

A read that omits a join table would hide a row that a person has added, and the next write would erase it.
"""

import functools
import re
from collections.abc import Iterable, Sequence
from typing import TypedDict

from ..._common.log import guard_log as log


class Family(TypedDict):
    """The resources of several tables."""

    pattern: str
    tables: dict[str, list[str]]
    """The names by which a statement can read each table."""


def has_read_all(families: Sequence[Family], resource: str, statements: Iterable[str]) -> bool:
    family = next((each for each in families if re.search(each["pattern"], resource)), None)
    if not family:
        return True

    text = "\n".join(statements)
    unread = [table for table, names in family["tables"].items() if not _has_any(text, names)]
    # With another driver or an SQL function, the guard sees no table, and only the declaration counts.
    if len(unread) in (0, len(family["tables"])):
        return True
    _warn(", ".join(sorted(unread)))
    return False


def _has_any(text: str, names: list[str]) -> bool:
    return bool(re.search(rf"(?<![\w$])({'|'.join(map(re.escape, names))})(?![\w$])", text, re.IGNORECASE))


@functools.cache
def _warn(tables: str) -> None:
    log.warning(
        "a read is not direct, and resolves no conflict, because it does not query %s; "
        "show those rows too, or give them their own resources",
        tables,
    )
