"""Each writer meets each case of read positions, with and without an edit by a person.

The cells run one at a time, because the open transactions of one would change the positions of the others.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from itertools import product

import psycopg
import pytest

from harness import wait_until

from .discount import Discount
from .testbed import Testbed
from .workers import Task

TARGETS = {"Guard": "django", "Both": "django_upstream"}
WRITERS = {"Step": "step", "Agent": "agent", "exec": "exec", "MCP": "mcp"}
ROWS = [("Guard", "Step"), ("Guard", "Agent"), *product(["Both"], WRITERS)]
OPEN_TRANSACTIONS = 30


@dataclass(frozen=True)
class Case:
    """The paths of the first read, of the write, and of the read after a conflict, and the circumstances."""

    read: str = "products/{}"
    write: str = "products/{}"
    reread: str = "products/{}"
    scopes: tuple[str, ...] = ("catalog/product/{}",)
    sends_etag: bool = False
    needs_approval: bool = False
    is_database_busy: bool = False
    rounds: int = 1


CASES = {
    "Read": Case(sends_etag=True),
    "Approval": Case(sends_etag=True, needs_approval=True),
    "List": Case(read="products?id={}"),
    "Nested": Case("offers/{}", "offers/{}", scopes=("catalog/offer/{}", "catalog/product/{}")),
    "Slug": Case(read="slugs/item-{}", reread="slugs/item-{}"),
    "Busy database": Case(is_database_busy=True),
    "Second edit": Case(rounds=2),
}
IN_CI = {("Both", "exec", "List", True)}


class Repricing(Discount):
    """A job that changes a new product of the Django shop."""

    def __init__(self, testbed: Testbed, target: str, writer: str, case: Case) -> None:
        item = testbed.catalog.add()
        item.db.execute("UPDATE products SET slug = 'item-' || id WHERE id = %s", [item.id])
        item.db.execute("INSERT INTO offers (id, product_id) VALUES (%s, %s)", [item.id, item.id])
        super().__init__(testbed, writer, target, item, *(scope.format(item.id) for scope in case.scopes))
        self._case = case

    def next_task(self) -> Task:
        case = self._case
        read, write, reread = (
            f"{self.base_url}/{path.format(self.product.id)}" for path in (case.read, case.write, case.reread)
        )
        return replace(
            super().next_task(),
            writer=f"position_{self.writer}",
            url=write,
            read_urls=[read, reread],
            sends_etag=case.sends_etag,
            rounds=case.rounds,
        )

    @property
    def statuses(self) -> list[int]:
        return [int(status) for status in re.findall(r"(?m)^Written: (\d+)", self.output)]

    def set_price(self, cents: int) -> None:
        self.product.db.execute("UPDATE products SET cents = %s WHERE id = %s", [cents, self.product.id])

    def approve_next(self, is_stale: bool = False) -> None:
        def pending() -> list[object]:
            return [each for each in self.testbed.approvals(self.product) if each["state"] == "pending"]

        [request] = wait_until("an approver is asked", pending)
        if is_stale:
            self.set_price(200)
        self.testbed.decide(request, "approve")

    def edit_after_read(self, number: int) -> None:
        self.after_next_read(lambda: self.edit_after_read(number - 1) if number > 1 else self.set_price(200))


def cells() -> Iterator[object]:
    for (target, writer), case, is_stale in product(ROWS, CASES, (False, True)):
        marks = [] if (target, writer, case, is_stale) in IN_CI else [pytest.mark.matrix]
        name = "-".join([target, writer, case.replace(" ", "_"), "stale" if is_stale else "current"]).lower()
        yield pytest.param(TARGETS[target], WRITERS[writer], CASES[case], is_stale, id=name, marks=marks)


@pytest.mark.parametrize(("target", "writer", "case", "is_stale"), list(cells()))
def test_cell(
    testbed: Testbed, cleanup: ExitStack, target: str, writer: str, case: Case, is_stale: bool
) -> None:
    job = cleanup.enter_context(closing(Repricing(testbed, target, writer, case)))
    cleanup.callback(lambda: print(job.output))
    if case.is_database_busy:
        for _ in range(OPEN_TRANSACTIONS):
            cleanup.enter_context(psycopg.connect(job.product.db.info.dsn)).execute("SELECT txid_current()")
        job.set_price(101)
        job.set_price(100)
    earlier = job.product.prices

    if case.needs_approval:
        testbed.add_rule(scope=job.product.resource, approval="per_operation")
    elif is_stale:
        job.edit_after_read(case.rounds)

    worker = job.start()
    if case.needs_approval:
        job.approve_next(is_stale)
        if is_stale:
            job.approve_next()
    assert worker.wait()

    # Only the last round meets the edit.
    first_rounds = [90] * (case.rounds - 1)
    last_round = [200, 180] if is_stale else [81 if first_rounds else 90]
    assert job.product.prices == earlier + first_rounds + last_round
    assert job.statuses == [200] * len(first_rounds) + [412] * is_stale + [200]
    assert len(testbed.approvals(job.product)) == case.needs_approval * (1 + is_stale)
