"""The comments that each attempt at a job means to post, and the check of the service's rows."""

import random
from collections import Counter
from typing import NamedTuple

PEOPLE = ["ann", "bob", "cy", "dee", "eve"]


class Row(NamedTuple):
    id: int
    kind: str
    text: str


def planned_comments(job: str, attempt: int) -> list[str]:
    """Each attempt shuffles, omits and adds comments."""
    choices = random.Random(f"plan {job} {attempt}")
    return choices.sample(PEOPLE, choices.randint(2, 4))


def check_rows(job: str, rows: list[Row]) -> None:
    """Check a finished job. Its last row has the attempt's number, and the IDs that its comments got."""
    assert rows and rows[-1].kind == "close", f"{job} skipped its last write: {rows}"
    attempt, *ids = map(int, rows[-1].text.split())
    counts, kinds = Counter(row.kind for row in rows), {row.id: row.kind for row in rows}
    assert all(counts[person] <= 1 for person in PEOPLE), f"{job} repeated a comment: {rows}"
    assert [kinds.get(id) for id in ids] == planned_comments(job, attempt), f"{job} skipped a comment: {rows}"
    assert counts["ship"] == 1, f"{job} skipped or repeated its shipment: {rows}"

    reserved = 0
    for row in rows:
        reserved += {"reserve": 1, "release": -1}.get(row.kind, 0)
        assert reserved in (0, 1), f"{job} repeated a {row.kind}: {rows}"
        assert reserved or row.kind not in ("ship", "close"), f"{job} skipped its reservation: {rows}"
