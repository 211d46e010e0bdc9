"""The programs in docs/guides/jobs.md."""

import pytest

from harness import REPOSITORY

from ..pages import blocks
from . import runs
from .programs import programs

PAGE = "guides/jobs.md"
# The shop declines the first payment.
REVIEW = r"""
python review.py "$(ringfence job assign ship-9 --scope orders/9)"
curl -s -w '\n' http://127.0.0.1:8080/orders/9

id=$(ringfence job continue ship-9)
python review.py "$id" --approved || python review.py "$id" --approved
curl -s -w '\n' http://127.0.0.1:8080/orders/9
"""


def serve_shop(guide):
    """Start this guide's shop for a later guide."""
    guide.programs |= {"shop.py": programs(REPOSITORY / "docs" / PAGE)["shop.py"]}
    guide.serve("shop.py")


@pytest.mark.matrix
@runs("two_alerts.py")
def test_first_job_needs_only_the_service_of_the_tutorial(guide):
    guide.alerts()
    guide.run("two_alerts.py", command=blocks(PAGE, "sh")[0])
    assert guide.get("/v1/notification-policies/memory", 8088).json()["destinations"] == ["pager"]


def test_worker_has_at_most_15_lines(page_programs):
    assert len(page_programs["worker.py"].code.splitlines()) <= 15


@pytest.mark.matrix
@runs("shop.py", "worker.py", "reword.py", "review.py")
def test_retries_and_a_pause(guide):
    _first_job, _setup, worker = blocks(PAGE, "sh")
    guide.serve("shop.py")
    guide.run("worker.py", command=worker)
    guide.run("reword.py")
    guide.run("review.py", command=REVIEW, output='["reserve"]\n["reserve","pay","ship"]\n')
