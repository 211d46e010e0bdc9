"""The check of a job's rows finds each skipped or repeated effect."""

import pytest

from .plans import Row, check_rows, planned_comments


def test_every_missing_or_repeated_row_is_found():
    comments = [Row(id, person, "") for id, person in enumerate(planned_comments("job", 2))]
    others = [Row(id, kind, "") for id, kind in enumerate(["reserve", "release", "reserve", "ship"], 10)]
    rows = [*comments, *others, Row(20, "close", " ".join(["2", *(str(row.id) for row in comments)]))]
    check_rows("job", rows)

    for at in range(len(rows) - 1):
        for wrong in (rows[:at] + rows[at + 1 :], rows[: at + 1] + rows[at:]):
            with pytest.raises(AssertionError, match=r"skipped|repeated"):
                check_rows("job", wrong)
