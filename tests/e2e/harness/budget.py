"""A pytest plugin that runs the `matrix` cases last, and as many of them as a time budget allows."""

import math
import re
import time
from collections.abc import Generator, Iterable
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import pytest

from .ordering import changed_paths, order_modules
from .scheduling import module_of
from .selection import keep_only

# The first `matrix` cases run however late it is.
MIN_CASES = 30

# The properties with which a worker's reports inform the summary.
MODULE, LEFT_OUT = "module", "left_out"
REASON = "the time budget has ended"


@dataclass(frozen=True)
class Turn:
    """The position of a `matrix` case in the order. Modules are numbered from 1."""

    module: int
    is_required: bool


TURN = pytest.StashKey[Turn]()
STARTED_MODULES = pytest.StashKey[set[int]]()


def format_ranges(numbers: Iterable[int]) -> str:
    """Return a text such as `1-4,7`, or `0` if there are no numbers."""
    ranges = []
    for _, pairs in groupby(enumerate(sorted(numbers)), lambda pair: pair[1] - pair[0]):
        first, *others = (number for _, number in pairs)
        ranges.append(f"{first}-{others[-1]}" if others else str(first))
    return ",".join(ranges) or "0"


def parse_ranges(text: str) -> list[range]:
    ranges = []
    for part in text.split(","):
        if not (ends := re.fullmatch(r"([0-9]+)(?:-([0-9]+))?", part)):
            raise pytest.UsageError(f"--modules is {text}; give numbers and ranges, as in 1-4,7")
        ranges.append(range(int(ends[1]), int(ends[2] or ends[1]) + 1))
    return ranges


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("time budget")
    group.addoption(
        "--order",
        metavar="COMMIT",
        help="run the `matrix` cases last, ordered by this commit's changes and hash; "
        "the other options of this group need it",
    )
    group.addoption("--modules", metavar="RANGES", help="run only these modules of that order, such as 1-4,7")
    for name, action in [
        ("--stop-at", "start no further module of"),
        ("--cancel-at", "cancel the remaining"),
    ]:
        text = f"{action} `matrix` cases at this Unix time, in seconds. Default: never"
        group.addoption(name, metavar="TIME", type=float, default=math.inf, help=text)


def pytest_configure(config: pytest.Config) -> None:
    config.stash[STARTED_MODULES] = set()
    option = config.option
    if not option.order and (option.modules or min(option.stop_at, option.cancel_at) < math.inf):
        raise pytest.UsageError("--modules, --stop-at and --cancel-at need an order; add --order HEAD")


# As a wrapper, it gets the cases that the other plugins have marked, selected and sorted.
@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None, None, None]:
    yield
    if not (commit := config.option.order):
        return

    further = [item for item in items if item.get_closest_marker("matrix")]
    modules = order_modules(commit, changed_paths(config.rootpath, commit), [item.nodeid for item in further])
    numbers = {module: number for number, module in enumerate(modules, 1)}
    further.sort(key=lambda item: numbers[module_of(item.nodeid)])
    for index, item in enumerate(further):
        item.stash[TURN] = Turn(numbers[module_of(item.nodeid)], is_required=index < MIN_CASES)
    items[:] = [item for item in items if TURN not in item.stash] + further

    if config.option.modules:
        ranges = parse_ranges(config.option.modules)
        chosen = {number for number in numbers.values() if any(number in each for each in ranges)}
        keep_only(config, items, lambda item: TURN not in item.stash or item.stash[TURN].module in chosen)


def _time_left_s(item: pytest.Item) -> float:
    """Return the time until the case is canceled."""
    turn = item.stash.get(TURN, None)
    if turn is None or turn.is_required:
        return math.inf
    return float(item.config.option.cancel_at) - time.time()


# Runs before pytest-timeout, which then interrupts the case.
@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    marker = item.get_closest_marker("timeout")
    timeout_s = float(marker.args[0] if marker else item.config.getini("timeout"))
    if 0 < (left_s := _time_left_s(item)) < timeout_s:
        # An interruption between the phases of a case would end its worker.
        item.add_marker(pytest.mark.timeout(left_s, func_only=True), append=False)
    return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if not (turn := item.stash.get(TURN, None)):
        return

    started = item.config.stash[STARTED_MODULES]
    may_start = turn.is_required or turn.module in started or time.time() < item.config.option.stop_at
    if not may_start or _time_left_s(item) <= 0:
        item.user_properties.append((LEFT_OUT, True))
        pytest.skip(REASON)

    started.add(turn.module)
    item.user_properties.append((MODULE, turn.module))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Excuse the interruption of a canceled case, and the errors that it causes in its fixtures."""
    report = yield
    if not report.failed or _time_left_s(item) > 0:
        return report

    if report.when == "teardown":
        report.outcome, report.longrepr = "passed", None
    else:
        report.outcome, report.longrepr = "skipped", (str(item.path), 1, f"canceled: {REASON}")
        report.user_properties.append((LEFT_OUT, True))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if min(config.option.stop_at, config.option.cancel_at) == math.inf:
        return

    cases: dict[str, dict[str, Any]] = {}
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                cases.setdefault(report.nodeid, {}).update(report.user_properties)
    left_out = sum(LEFT_OUT in properties for properties in cases.values())
    modules = format_ranges({properties[MODULE] for properties in cases.values() if MODULE in properties})

    terminalreporter.line(f"time budget: ran {len(cases) - left_out} cases, and left out {left_out}")
    command = f"scripts/test --all e2e --order {config.option.order} --modules {modules}"
    terminalreporter.line(f"time budget: to repeat them, run {command}")
