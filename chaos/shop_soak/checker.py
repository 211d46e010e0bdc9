"""Judges the history of a run. It imports nothing of ringfence, and reads none of a job's own records."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from .journal import Event
from .plan import DELIVERY_UNITS, DISCOUNT_CENTS, FIRST_BUSY, NEEDS_APPROVAL, SALE, Plan, Task

Row = dict[str, Any]
Finding = tuple[str, str]
"""The name of a check, and what has violated it."""

SPARE_ATTEMPTS = 3
# On a busy machine, a stall or a redelivered message can still end an attempt after the last injected fault.
MAX_LOST_LEASES = 3
# A guard learns of `ringfence freeze` within a second, and the writes that it has admitted still commit.
STOP_DELAY_S = 2
ALWAYS_NEEDED = (
    "agents' writes",
    "people's writes",
    "retried jobs",
    "lost messages",
    "faults",
    "crashes of the database",
    "stops of all agents",
    "decisions",
    "prices approved during sales",
    "deliveries",
    "conflicts of deliveries",
)
# A run with this many jobs must have exercised everything that `activity` counts.
LONG_RUN_JOBS = 100


@dataclass(frozen=True)
class Change:
    """An entry of the trigger's log. A person's change has no reference."""

    product: int
    reference: str | None
    old: Row | None
    new: Row | None
    at: float

    @property
    def is_edit(self) -> bool:
        """Whether more than the stock has changed."""
        return not (self.old and self.new) or self.old | {"stock": 0} != self.new | {"stock": 0}

    @property
    def is_sale(self) -> bool:
        return self.product >= FIRST_BUSY and not (self.reference or self.is_edit)


@dataclass(frozen=True)
class Request:
    """A request for approval. The times are in seconds, on the clock of the events."""

    id: str
    reference: str
    value: int
    requested_at: float
    expired_at: float | None

    @property
    def job(self) -> str:
        return self.reference.partition("/")[0]

    def has_expired_by(self, at: float) -> bool:
        return self.expired_at is not None and self.expired_at <= at


@dataclass
class History:
    plans: list[Plan]
    events: list[Event]
    changes: list[Change]
    rows: dict[int, Row]
    requests: list[Request]
    states: dict[str, str]
    """The state of each job at the end."""
    nodes: int = 1

    def tasks(self, tool: str) -> list[Task]:
        return [task for plan in self.plans for task in plan.tasks if task.tool == tool]

    def requests_of(self, task: Task) -> list[Request]:
        own = (each for each in self.requests if each.reference == task.reference)
        return sorted(own, key=lambda each: each.requested_at)

    def writes_of(self, task: Task) -> list[Change]:
        return [each for each in self.changes if each.reference == task.reference]

    def of(self, kind: str) -> list[Event]:
        return [event for event in self.events if event["kind"] == kind]

    @property
    def crashes(self) -> list[float]:
        """The times at which the database has crashed, each of which begins a new epoch."""
        return [event["at"] for event in self.of("fault") if event["role"] == "database"]


def check(history: History) -> list[Finding]:
    checks = check_log, check_writes, check_stops, check_reports, check_requests, check_endings
    return [finding for each in (*checks, check_activity) for finding in each(history)]


def check_log(history: History) -> Iterator[Finding]:
    """The other checks rely on a log that has every change."""
    rows: dict[int, Row | None] = {}
    for change in history.changes:
        if change.old != rows.get(change.product):
            yield "incomplete log", f"{change} does not follow {rows.get(change.product)}"
        rows[change.product] = change.new
    if {product: row for product, row in rows.items() if row} != history.rows:
        yield "incomplete log", "the log does not lead to the final rows"


def _agents_writes(history: History) -> Iterator[tuple[Task, Change, bool]]:
    """Return each row that an agent has written, with its task and whether the task was already done."""
    tasks = {task.reference: task for plan in history.plans for task in plan.tasks}
    written: Counter[Task] = Counter()
    for change in history.changes:
        if change.reference:
            task = tasks[change.reference]
            written[task] += 1
            yield task, change, written[task] > len(task.products)


def check_writes(history: History) -> Iterator[Finding]:
    approvals = {event["approval"] for event in history.of("decision") if event["verb"] == "approve"}
    approved = {(each.reference, each.value) for each in history.requests if each.id in approvals}

    for task, change, is_repeated in _agents_writes(history):
        if is_repeated:
            yield "repeated write", str(change)
        if not _is_right(task, change):
            yield "wrong row", str(change)
        if (
            task.tool in NEEDS_APPROVAL
            and (task.reference, change.new["cents"] if change.new else 0) not in approved
        ):
            yield "unapproved write", str(change)

    for task in history.tasks("deliver"):
        products = {each.product for each in history.writes_of(task)}
        if products and products != set(task.products):
            yield "partial write", f"{task.reference} has changed only some of its products"


def check_stops(history: History) -> Iterator[Finding]:
    """No agent writes while `ringfence freeze` is in force. The event of a stop comes just before its end."""
    for stop in history.of("stop"):
        for change in history.changes:
            if change.reference and stop["since"] + STOP_DELAY_S < change.at < stop["at"]:
                yield "write during a freeze", str(change)


def _is_right(task: Task, change: Change) -> bool:
    """Return whether the task calls for this change, given the row at the moment of the write."""
    if task.tool == "create" or not (old := change.old):
        return task.tool == "create" and not change.old
    if task.tool == "purge" or change.product not in task.products or task.is_needless(old["label"]):
        return False

    results: dict[str, Row | None] = {
        **dict.fromkeys(("discount", "reprice"), old | {"cents": old["cents"] - DISCOUNT_CENTS}),
        **dict.fromkeys(("restock", "deliver"), old | {"stock": old["stock"] + DELIVERY_UNITS}),
        "label": old | {"label": SALE},
        "remove": None,
    }
    return change.new == results[task.tool]


def damage(history: History) -> dict[str, int]:
    """Count the rows that agents have written wrongly, each only once, and without the harmless cases."""
    overwrites = repetitions = 0
    for task, change, is_repeated in _agents_writes(history):
        has_changed = change.old != change.new
        if is_repeated:
            repetitions += has_changed
        elif not _is_right(task, change):
            # Two equal labels lose nothing, but one of two equal discounts or deliveries is lost.
            overwrites += has_changed or task.tool != "label"
    return {"rows that overwrote a change": overwrites, "rows that were changed again": repetitions}


def check_reports(history: History) -> Iterator[Finding]:
    """Each task of a finished job is applied, needless or reported, and only a lazy model gives one up."""
    labels: defaultdict[int, set[str | None]] = defaultdict(set)
    for change in history.changes:
        labels[change.product].add(change.new["label"] if change.new else None)
    denials = {event["approval"] for event in history.of("decision") if event["verb"] == "deny"}
    denied = {each.reference for each in history.requests if each.id in denials}
    # A worker can be killed between the finish and its report.
    reports = {event["job"]: event["unapplied"] for event in history.of("report")}

    for plan in history.plans:
        if history.states.get(plan.job) != "finished":
            continue
        for task in plan.tasks:
            calls = [call for call in reports.get(plan.job, []) if call["reference"] == task.reference]
            if writes := history.writes_of(task):
                sent = [call for call in calls if call["state"] != "held"]
                if any(all(_has_made(call, write) for write in writes) for call in sent):
                    yield "misreported", f"{task.reference} was applied, but is reported as {calls}"
            elif not any(map(task.is_needless, labels[task.product])):
                if plan.job in reports and not calls:
                    yield "false success", f"{task.reference} was neither applied nor reported"
                if not (plan.is_lazy or task.tool == "purge" or task.reference in denied):
                    yield "given up", f"{plan.job} has finished without {task.reference}"


def _has_made(call: Row, change: Change) -> bool:
    if "stocks" in call:
        call = {"stock": call["stocks"][str(change.product)]}
    return not change.new or all(change.new[name] == call[name] for name in change.new.keys() & call.keys())


def check_requests(history: History) -> Iterator[Finding]:
    """A task may take one further approval for each expiry, change by another writer, crash and stop."""
    for task in (task for tool in NEEDS_APPROVAL for task in history.tasks(tool)):
        used: set[float] = set()
        for first, second in pairwise(history.requests_of(task)):
            if first.has_expired_by(second.requested_at):
                continue

            causes = {at for at in _outdating_times(history, task, first) if at < second.requested_at} - used
            if causes:
                used.add(min(causes))
            else:
                yield "needless approval", f"{second} repeats {first}"


def _outdating_times(history: History, task: Task, request: Request) -> list[float]:
    """Return the times of the crashes, changes and stops that can have outdated or voided a request."""
    attempts = [event["at"] for event in history.of("attempt") if event["job"] == request.job]

    def is_by_another_writer(change: Change) -> bool:
        if not (change.reference or "").startswith(f"{request.job}/"):
            return True
        # Each attempt is a new conversation, and so a new writer.
        start, end = sorted((change.at, request.requested_at))
        return any(start < at < end for at in attempts)

    changes = [
        change.at
        for change in history.changes
        if change.product == task.product
        and is_by_another_writer(change)
        and (change.is_edit or task.tool != "reprice")
    ]
    # A later attempt can inherit the positions of the first.
    stops = [each["requested_at"] for each in history.of("stop") if each["since"] > request.requested_at]
    return [at for at in changes + history.crashes if at > min(attempts)] + stops


def _approvals_across_a_crash(history: History) -> list[Request]:
    approved_at = {
        each["approval"]: each["at"] for each in history.of("decision") if each["verb"] == "approve"
    }
    return [
        request
        for request in history.requests
        if any(request.requested_at < at < approved_at.get(request.id, 0) for at in history.crashes)
    ]


def _prices_approved_during_sales(history: History) -> list[Task]:
    """Return the applied price changes whose product sold while their last request was pending."""
    decided_at = {event["approval"]: event["at"] for event in history.of("decision")}
    tasks = []
    for task in filter(history.writes_of, history.tasks("reprice")):
        sales = [each.at for each in history.changes if each.product == task.product and each.is_sale]
        for last in history.requests_of(task)[-1:]:
            if any(last.requested_at < at < decided_at.get(last.id, 0) for at in sales):
                tasks.append(task)
    return tasks


def excess_attempts(events: list[Event], requests: list[Request]) -> Counter[str]:
    """Return, for each job that has needed too many attempts since the faults stopped, the surplus."""
    calm = next(event["at"] for event in events if event["kind"] == "calm")
    later = [event for event in events if event["at"] >= calm]
    decided = {event["approval"] for event in later if event["kind"] == "decision"}

    attempts = Counter(event["job"] for event in later if event["kind"] == "attempt")
    losses = Counter(event["job"] for event in later if event.get("type") == "LeaseLost")
    attempts.subtract({job: SPARE_ATTEMPTS + min(losses[job], MAX_LOST_LEASES) for job in attempts})
    attempts.subtract(each.job for each in requests if each.id in decided or (each.expired_at or 0) >= calm)
    return +attempts


def check_endings(history: History) -> Iterator[Finding]:
    excess = excess_attempts(history.events, history.requests)
    errors = {event["job"]: event["text"] for event in history.of("error")}
    for plan in history.plans:
        state = history.states.get(plan.job, "not assigned")
        description = f"{plan.job} is {state}, and its last error was: {errors.get(plan.job)}"
        if plan.job in excess:
            yield "too many attempts" if state == "finished" else "never ends", description
        elif state != "finished":
            yield "canceled" if state == "canceled" else "stranded", description


def activity(history: History) -> dict[str, int]:
    decided_at = {event["approval"]: event["at"] for event in history.of("decision")}
    paused_at = {id: event["at"] for event in history.of("pausing") for id in event["approvals"]}
    faults = Counter((event["fault"], event["role"]) for event in history.of("fault"))
    attempts = Counter(event["job"] for event in history.of("attempt"))
    prices, deliveries = _prices_approved_during_sales(history), history.tasks("deliver")
    conflicts = Counter(event["reference"] for event in history.of("conflict"))
    roles = ["worker", "shop", "orchestrator", *(["node"] if history.nodes > 1 else [])]
    return {
        "jobs": len(history.plans),
        "finished jobs": list(history.states.values()).count("finished"),
        "attempts": attempts.total(),
        "retried jobs": sum(count > 1 for count in attempts.values()),
        "agents' writes": len({each.reference for each in history.changes if each.reference}),
        "people's writes": sum(
            bool(each.old) and not (each.reference or each.is_sale) for each in history.changes
        ),
        "sales": sum(each.is_sale for each in history.changes),
        "prices approved during sales": len(prices),
        "such prices with one request": sum(len(history.requests_of(each)) == 1 for each in prices),
        "deliveries": sum(bool(history.writes_of(each)) for each in deliveries),
        "conflicts of deliveries": sum(conflicts[each.reference] for each in deliveries),
        "lost messages": len(history.of("lost")),
        "faults": faults.total(),
        **{f"{fault}s of the {role}": faults[fault, role] for fault in ("kill", "freeze") for role in roles},
        "crashes of the database": len(history.crashes),
        "stops of all agents": len(history.of("stop")),
        "approvals across a crash": len(_approvals_across_a_crash(history)),
        "requests": len(history.requests),
        "tasks with a request": len({each.reference for each in history.requests}),
        "decisions": len(decided_at),
        "early decisions": sum(id not in paused_at or at < paused_at[id] for id, at in decided_at.items()),
        "denials": sum(event["verb"] == "deny" for event in history.of("decision")),
        "expiries": sum(bool(each.expired_at) for each in history.requests),
        "pauses": len(history.of("pausing")),
        "reported calls": sum(len(event["unapplied"]) for event in history.of("report")),
    }


def check_activity(history: History) -> Iterator[Finding]:
    for name, count in activity(history).items():
        if not count and (name in ALWAYS_NEEDED or len(history.plans) >= LONG_RUN_JOBS):
            yield "not exercised", f"the run had no {name}"
