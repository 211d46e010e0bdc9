"""The rows of the collision table.

A test module declares `TITLE`, `INTRODUCTION` and `ROWS`, and has one test for all its rows:

    @pytest.mark.parametrize(("row", "case"), cases(ROWS))
    def test_collision(row, case, make_testbed, check_recorded):
        check_recorded(row, case, make_testbed(case))
"""

import importlib
import re
from collections.abc import Callable, Collection
from dataclasses import KW_ONLY, dataclass
from enum import StrEnum
from pathlib import Path
from subprocess import CompletedProcess
from types import ModuleType
from typing import Any

import pytest


class Result(StrEnum):
    REJECTED = "rejected"
    SAFE = "safe"
    NOT_PROTECTED = "not protected"


REJECTED, SAFE, NOT_PROTECTED = Result.REJECTED, Result.SAFE, Result.NOT_PROTECTED


class Case(StrEnum):
    """How the agent reaches the upstream, and who its rival is. Only in `RUN` is the rival under `exec`."""

    DIRECT = "direct"
    DIRECT_ALONE = "direct-alone"
    RUN = "run"
    OUTSIDE = "outside"
    ALONE = "alone"

    @property
    def is_direct(self) -> bool:
        return self in (Case.DIRECT, Case.DIRECT_ALONE)

    @property
    def has_rival(self) -> bool:
        return self not in (Case.ALONE, Case.DIRECT_ALONE)


class Phase(StrEnum):
    """The steps of a case, in their order."""

    PREPARE = "prepare"
    INTERFERE = "interfere"
    WRITE = "write"
    READ_AGAIN = "read again"
    REDO = "redo"


@dataclass(frozen=True)
class Row:
    """One command, with three cells of Markdown, its steps and its expected results.

    Each step receives the module's testbed. To collide in the middle of a command, start the command in
    `prepare`, let it finish in `write`, and set `redo`.
    """

    first: str
    meanwhile: str
    then: str
    _: KW_ONLY
    # Creates the object, and does the agent's `first`.
    prepare: Callable[[Any], object]
    # The rival's change.
    interfere: Callable[[Any], object]
    # The agent's command, which may fail.
    write: Callable[[Any], CompletedProcess[str]]
    # Whether the upstream has the rival's change.
    survived: Callable[[Any], bool]
    # Whether the upstream has the agent's change.
    landed: Callable[[Any], bool]
    # Does the work again, after the read that the rejection names. Default: `write`.
    redo: Callable[[Any], CompletedProcess[str]] | None = None
    direct: Result = NOT_PROTECTED
    run: Result = REJECTED
    outside: Result = REJECTED
    # Printed below the table. A row that is not protected under `exec` needs one.
    note: str = ""
    # CI replays the recordings of all rows, so one real case for each module is enough there.
    # The other cases are marked `matrix`, or `long` if the row is slow.
    in_ci: Collection[Case] = ()
    is_slow: bool = False

    def expected(self, case: Case) -> Result:
        return {Case.DIRECT: self.direct, Case.RUN: self.run, Case.OUTSIDE: self.outside}.get(case, SAFE)


def modules() -> list[ModuleType]:
    """Return the test modules that declare rows."""
    files = sorted(Path(__file__).parent.glob("test_*.py"))
    imported = (importlib.import_module(f"{__package__}.{file.stem}") for file in files)
    return [module for module in imported if hasattr(module, "ROWS")]


def cases(rows: Collection[Row]) -> list[object]:
    """Return the parameters `row` and `case`. Each row runs `Case.RUN` again with both runs confined."""

    def parameter(row: Row, case: Case, name: str, is_in_ci: bool, *marks: pytest.MarkDecorator) -> object:
        words = re.findall(r"[a-z0-9]+", f"{row.first} {row.meanwhile} {row.then}".lower())
        if not is_in_ci:
            marks += (pytest.mark.long if row.is_slow else pytest.mark.matrix,)
        return pytest.param(row, case, id=f"{'_'.join(words)}-{name}", marks=marks)

    return [
        *(parameter(row, case, case, case in row.in_ci) for row in rows for case in Case),
        *(parameter(row, Case.RUN, "confined", False, pytest.mark.confined) for row in rows),
    ]
