"""Each check of the soak rejects a history with one injected fault, and accepts its safe neighbour."""

import subprocess
import sys
from dataclasses import replace

import pytest

from harness import REPOSITORY
from shop_soak.checker import LONG_RUN_JOBS, Change, History, Request, check, damage
from shop_soak.plan import FIRST_BUSY, Plan, Task

CALM = 100
REQUEST = Request("apr_1", "job-0/discount", 193, 10, None)
BUSY, DELIVERED = FIRST_BUSY, FIRST_BUSY + 1
PRICE_REQUEST = Request("apr_9", "job-0/reprice", 93, 30, None)


def write(history, reference, product=1, at=1, **columns):
    """Change a row, or delete it if no column is given."""
    old = history.rows.pop(product, None)
    new = (old or {"id": product, "cents": 100, "stock": 0, "label": ""}) | columns if columns else None
    history.changes.append(Change(product, reference and f"job-0/{reference}", old, new, at))
    if new:
        history.rows[product] = new


def add(history, kind, at=1, count=1, **fields):
    history.events += [{"kind": kind, "at": at, "job": "job-0", **fields}] * count


def add_task(history, tool, is_lazy=False):
    [plan] = history.plans
    history.plans = [replace(plan, tasks=(*plan.tasks, Task(f"job-0/{tool}", tool, 1)), is_lazy=is_lazy)]


def report(history, tool, state, **arguments):
    add(history, "report", unapplied=[{"reference": f"job-0/{tool}", "state": state, **arguments}])


def crash(history, at):
    add(history, "fault", at=at, fault="crash", role="database")


def undo(history, tool):
    """Remove the writes of a task, each of which is the last of its product."""
    for change in [each for each in history.changes if each.reference == f"job-0/{tool}"]:
        history.changes.remove(change)
        history.rows[change.product] = change.old


def findings(history):
    return {name for name, _ in check(history)}


@pytest.fixture
def history():
    """A job lowers a price after a person's edit and an approval, and changes products that are selling."""
    products = {"discount": 1, "reprice": BUSY, "deliver": DELIVERED}
    tasks = tuple(Task(f"job-0/{tool}", tool, product) for tool, product in products.items())
    plan = Plan("job-0", tasks, False, False, False)
    history = History([plan], [], [], {}, [REQUEST, PRICE_REQUEST], {"job-0": "finished"})
    write(history, None, cents=100)
    write(history, None, cents=200)
    write(history, "discount", cents=193)
    add(history, "attempt", at=3, count=2)
    add(history, "lost")
    add(history, "fault", fault="kill", role="worker")
    crash(history, at=1)
    add(history, "decision", approval="apr_1", verb="approve")

    for product in (BUSY, DELIVERED, DELIVERED + 1):
        write(history, None, product, stock=9)
        write(history, None, product, at=31, stock=8)
    add(history, "decision", at=32, approval="apr_9", verb="approve")
    add(history, "conflict", reference="job-0/deliver")
    write(history, "reprice", BUSY, at=33, cents=93)
    write(history, "deliver", DELIVERED, stock=13)
    write(history, "deliver", DELIVERED + 1, stock=13)

    add(history, "stop", at=90, requested_at=80, since=80)
    add(history, "calm", at=CALM)
    add(history, "report", unapplied=[])
    assert findings(history) == set()
    return history


def test_the_checker_shares_no_code_with_the_product():
    program = "import sys, shop_soak.checker; assert 'ringfence' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], cwd=REPOSITORY / "chaos", check=True)


@pytest.mark.parametrize("index", [1, 2])
def test_a_change_that_the_log_lacks(history, index):
    del history.changes[index]
    assert "incomplete log" in findings(history)


@pytest.mark.parametrize(
    ("tool", "persons_edit", "columns", "expected"),
    [
        ("restock", {"stock": 3}, {"stock": 8}, set()),
        ("restock", {"stock": 3}, {"stock": 5}, {"wrong row"}),
        ("restock", {"cents": 300}, {"stock": 5, "cents": 193}, {"wrong row"}),
        ("label", {"stock": 3}, {"label": "sale"}, set()),
        ("label", {"label": "keep"}, {"label": "sale"}, {"wrong row"}),
        ("remove", {"stock": 3}, {}, {"unapproved write"}),
        ("remove", {"label": "keep"}, {}, {"wrong row", "unapproved write"}),
        ("purge", {"stock": 3}, {}, {"wrong row"}),
    ],
)
def test_a_write_after_a_persons_edit(history, tool, persons_edit, columns, expected):
    add_task(history, tool)
    write(history, None, **persons_edit)
    write(history, tool, **columns)
    assert findings(history) == expected


@pytest.mark.parametrize(
    ("persons_edit", "columns", "expected"),
    [
        ({"stock": 7}, {"cents": 93}, set()),
        ({"stock": 7}, {"cents": 93, "stock": 8}, {"wrong row"}),
        ({"label": "keep"}, {"cents": 93, "label": ""}, {"wrong row"}),
        ({"cents": 200}, {"cents": 93}, {"wrong row"}),
        ({"cents": 200}, {"cents": 193}, {"unapproved write"}),
    ],
)
def test_a_busy_price_after_a_sale_or_an_edit(history, persons_edit, columns, expected):
    undo(history, "reprice")
    write(history, None, BUSY, **persons_edit)
    write(history, "reprice", BUSY, **columns)
    assert findings(history) == expected


@pytest.mark.parametrize(
    ("stocks", "expected"),
    [
        ([(0, 13), (1, 12)], set()),
        ([(0, 13), (1, 13)], {"wrong row"}),
        ([(0, 13)], {"partial write"}),
        ([(0, 13), (0, 18)], {"partial write"}),
        ([(0, 13), (1, 12), (0, 18), (1, 17)], {"repeated write"}),
    ],
)
def test_a_delivery_after_a_sale(history, stocks, expected):
    undo(history, "deliver")
    write(history, None, DELIVERED + 1, stock=7)
    for offset, stock in stocks:
        write(history, "deliver", DELIVERED + offset, stock=stock)
    assert findings(history) == expected


def test_a_repeated_creation(history):
    add_task(history, "create")
    write(history, "create", product=8, label="new 1")
    assert findings(history) == set()
    write(history, "create", product=9, label="new 2")
    assert findings(history) == {"repeated write"}


def test_a_write_whose_approval_was_for_another_price(history):
    history.requests[0] = replace(REQUEST, value=93)
    assert findings(history) == {"unapproved write"}


def test_a_write_that_was_denied(history):
    history.of("decision")[0]["verb"] = "deny"
    assert findings(history) == {"unapproved write"}


@pytest.mark.parametrize(("is_lazy", "expected"), [(True, set()), (False, {"given up"})])
def test_a_task_that_was_not_applied(history, is_lazy, expected):
    add_task(history, "restock", is_lazy)
    assert findings(history) == expected | {"false success"}
    report(history, "restock", "failed", stock=5)
    assert findings(history) == expected


def test_a_task_that_a_person_has_made_needless(history):
    add_task(history, "restock")
    write(history, None)
    assert findings(history) == set()


def test_an_applied_call_that_is_reported_as_not_applied(history):
    report(history, "discount", "conflict", id=1, cents=93)
    assert findings(history) == set()
    report(history, "discount", "failed", id=1, cents=193)
    assert findings(history) == {"misreported"}


@pytest.mark.parametrize(("stock", "expected"), [(14, set()), (13, {"misreported"})])
def test_an_applied_delivery_that_is_reported_as_not_applied(history, stock, expected):
    report(history, "deliver", "conflict", stocks={str(DELIVERED): 13, str(DELIVERED + 1): stock})
    assert findings(history) == expected


@pytest.mark.parametrize(
    ("first", "change", "expected"),
    [
        ({}, {"at": 25, "stock": 7}, {"needless approval"}),
        ({}, {"at": 25, "label": "keep"}, set()),
        ({}, {"at": 4, "label": "keep"}, set()),
        ({}, {"at": 2, "label": "keep"}, {"needless approval"}),
        ({}, {"at": 34, "label": "keep"}, {"needless approval"}),
        ({}, {"at": 25, "label": "keep", "product": DELIVERED}, {"needless approval"}),
        ({"expired_at": 29}, {"stock": 7}, set()),
        ({"expired_at": 31}, {"stock": 7}, {"needless approval"}),
    ],
)
def test_a_second_request_for_a_busy_price(history, first, change, expected):
    history.requests.append(replace(PRICE_REQUEST, id="apr_8", requested_at=20, **first))
    write(history, None, **{"product": BUSY} | change)
    assert findings(history) == expected


@pytest.mark.parametrize(
    ("first", "expected"),
    [({}, {"needless approval"}), ({"expired_at": 11}, {"needless approval"}), ({"expired_at": 9}, set())],
)
def test_a_second_request(history, first, expected):
    history.requests.append(replace(REQUEST, id="apr_0", requested_at=5, **first))
    assert findings(history) == expected


@pytest.mark.parametrize("cause", [crash, lambda history, at: write(history, None, at=at, stock=at)])
def test_each_crash_or_change_allows_only_one_further_request(history, cause):
    history.requests += [replace(REQUEST, id=f"apr_0{at}", requested_at=at) for at in (6, 8)]
    for at in (2, 5, 11):
        cause(history, at)
        assert findings(history) == {"needless approval"}
    cause(history, 9)
    assert findings(history) == set()


def test_a_jobs_own_write_allows_a_further_request_only_from_another_attempt(history):
    add_task(history, "restock")
    write(history, "restock", at=7, stock=5)
    history.requests.append(replace(REQUEST, id="apr_0", requested_at=5))
    assert findings(history) == {"needless approval"}
    add(history, "attempt", at=6)
    assert findings(history) == set()


@pytest.mark.parametrize(
    ("tool", "persons_edit", "writes", "expected"),
    [
        ("restock", {"stock": 3}, [{"stock": 8}], [0, 0]),
        ("restock", {"stock": 3}, [{"stock": 5}], [1, 0]),
        ("restock", {"stock": 5}, [{"stock": 5}], [1, 0]),
        ("restock", {"stock": 3}, [{"stock": 8}, {"stock": 8}], [0, 0]),
        ("restock", {"stock": 3}, [{"stock": 8}, {"stock": 13}], [0, 1]),
        ("label", {"label": "keep"}, [{"label": "sale"}], [1, 0]),
        ("label", {"label": "sale"}, [{"label": "sale"}], [0, 0]),
    ],
)
def test_the_damage_counts_overwrites_and_repetitions(history, tool, persons_edit, writes, expected):
    add_task(history, tool)
    write(history, None, **persons_edit)
    for columns in writes:
        write(history, tool, **columns)
    assert list(damage(history).values()) == expected


def test_each_late_decision_or_expiry_allows_one_more_attempt(history):
    add(history, "attempt", at=CALM + 1, count=3)
    assert findings(history) == set()
    add(history, "attempt", at=CALM + 1)
    assert findings(history) == {"too many attempts"}
    add(history, "decision", at=CALM + 1, approval="apr_1", verb="approve")
    assert findings(history) == set()

    add(history, "attempt", at=CALM + 1)
    history.requests.append(replace(REQUEST, id="apr_2", reference="job-0/remove", expired_at=CALM - 1))
    assert findings(history) == {"too many attempts"}
    history.requests.append(replace(REQUEST, id="apr_3", reference="job-0/remove", expired_at=CALM + 1))
    assert findings(history) == set()


@pytest.mark.parametrize(("losses", "expected"), [(3, set()), (4, {"too many attempts"})])
def test_only_a_few_lost_leases_allow_further_attempts(history, losses, expected):
    add(history, "attempt", at=CALM + 1, count=3 + losses)
    add(history, "error", at=CALM + 1, count=losses, type="LeaseLost", text="")
    assert findings(history) == expected


@pytest.mark.parametrize(
    ("state", "attempts", "expected"),
    [("expired", 0, "stranded"), ("canceled", 0, "canceled"), ("reserved", 4, "never ends")],
)
def test_a_job_that_has_not_finished(history, state, attempts, expected):
    history.states["job-0"] = state
    add(history, "attempt", at=CALM + 1, count=attempts)
    assert findings(history) == {expected}


@pytest.mark.parametrize("kind", ["attempt", "lost", "fault", "decision", "conflict"])
def test_a_run_that_lacks_a_kind_of_event(history, kind):
    history.events = [event for event in history.events if event["kind"] != kind]
    assert "not exercised" in findings(history)


@pytest.mark.parametrize("at", [29, 33])
def test_a_run_without_a_sale_while_a_request_was_pending(history, at):
    history.changes = [replace(each, at=at) if each.is_sale else each for each in history.changes]
    assert findings(history) == {"not exercised"}


@pytest.mark.parametrize("tool", ["reprice", "deliver"])
def test_a_run_without_a_write_to_a_busy_product(history, tool):
    undo(history, tool)
    assert "not exercised" in findings(history)


@pytest.mark.parametrize(("at", "expected"), [(81, set()), (85, {"write during a freeze"}), (91, set())])
def test_only_people_write_while_agents_are_stopped(history, at, expected):
    add_task(history, "restock")
    write(history, None, at=85, stock=3)
    write(history, "restock", at=at, stock=8)
    assert findings(history) == expected


def test_a_long_run_needs_every_kind_of_event(history):
    history.plans *= LONG_RUN_JOBS
    assert findings(history) == {"not exercised"}
