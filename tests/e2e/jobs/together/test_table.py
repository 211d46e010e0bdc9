"""Each cell of the manual's table is a test. The cells mostly wait, so several run at once."""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import product

import pytest

from .discount import Discount
from .events import APPROVALS, EVENTS
from .products import Product
from .table import read_table
from .testbed import Testbed

HEADING = "What works where"
CONCURRENT_CELLS = 4
# The implementations of each heading in the table.
TARGETS = {
    "Guard": ["fastapi", "axum"],
    "Both": ["fastapi_upstream", "axum_upstream"],
    "Gateway": ["plain"],
}
WRITERS = {"Step": ["step", "rust"], "Agent": ["agent"], "once": ["once"], "exec": ["exec"]}
# These cells always run. They include each heading, each writer and both refusals.
IN_CI = {
    ("axum", "rust", "Edit"),
    ("axum", "rust", "Undo"),
    ("fastapi", "agent", "Edit"),
    ("fastapi", "once", "Edit"),
    ("fastapi", "exec", "Edit"),
    ("fastapi_upstream", "once", "Edit"),
    ("fastapi_upstream", "step", "Lost response"),
    ("fastapi_upstream", "step", "Killed worker"),
    ("fastapi_upstream", "step", "Late write"),
    ("fastapi_upstream", "step", "Approval"),
    ("fastapi_upstream", "step", "Denial"),
    ("fastapi_upstream", "step", "Revocation"),
    ("plain", "exec", "Edit"),
}
REMEDY_IF_REFUSED = {"exec": "call this service through the gateway", "once": "outside the run-once function"}


@dataclass(frozen=True)
class Cell:
    target: str
    writer: str
    event: str
    expected: str

    @property
    def scenario(self) -> "Cell":
        """No event can happen to a write that is always refused, so those cells share one run."""
        return replace(self, event="None") if self.expected == "No" else self


def cells() -> Iterator[object]:
    for (target_heading, writer_heading, event), expected in read_table(HEADING).items():
        for target, writer in product(TARGETS[target_heading], WRITERS[writer_heading]):
            # The Rust example's worker writes only to a guard.
            if writer == "rust" and target_heading != "Guard":
                continue
            marks = [] if (target, writer, event) in IN_CI else [pytest.mark.matrix]
            name = f"{target}-{writer}-{EVENTS[event].__name__}"
            yield pytest.param(Cell(target, writer, event, expected), id=name, marks=marks)


def observe(testbed: Testbed, cell: Cell, row: Product) -> str:
    """Run a cell, and return the text that the table should have for it."""
    with closing(Discount(testbed, cell.writer, cell.target, row)) as discount:
        try:
            if cell.expected == "No":
                assert not discount.start().wait()
                assert REMEDY_IF_REFUSED[cell.writer] in discount.output and discount.product.prices == []
                return "No"

            EVENTS[cell.event](discount)
            return ", ".join(discount.remedies) or "Yes"
        except Exception as error:
            raise AssertionError(f"The workers printed:\n{discount.output}") from error


@pytest.fixture(scope="module")
def results(testbed: Testbed, request: pytest.FixtureRequest) -> Iterator[dict[Cell, Future[str]]]:
    """Start the cells that this session has selected."""
    tests = [
        it for it in request.session.items if isinstance(it, pytest.Function) and it.function is test_cell
    ]
    selected = [test.callspec.params["cell"] for test in tests]
    scenarios = dict.fromkeys(cell.scenario for cell in selected if isinstance(cell, Cell))

    # The rules come first, because each new one outdates the grant in a write that another cell holds back.
    rows = {cell: testbed.products.add() for cell in scenarios}
    for cell, row in rows.items():
        if cell.event in APPROVALS:
            testbed.add_rule(scope=row.resource, approval=APPROVALS[cell.event])

    pool = ThreadPoolExecutor(CONCURRENT_CELLS)
    yield {cell: pool.submit(observe, testbed, cell, row) for cell, row in rows.items()}
    pool.shutdown(cancel_futures=True)


def test_the_table_has_every_combination() -> None:
    assert list(read_table(HEADING)) == list(product(TARGETS, WRITERS, EVENTS))


@pytest.mark.parametrize("cell", list(cells()))
def test_cell(cell: Cell, results: dict[Cell, Future[str]]) -> None:
    assert results[cell.scenario].result() == cell.expected
