"""The list of jobs, and a job's attempts and history, and the resolution of its steps."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import GATED, RELEASE, Run
from jobs.workers.plain_worker import TARGET, Worker, assign, change_arguments, end, expire_half_done

from .browser import check_appearance
from .history import HOSTILE, HOSTILE_SHOWN, ORDER
from .scenarios import button, definition, region
from .tab import navigate, refresh


def rows(page, table):
    return page.locator(f'table[aria-label="{table}"] tbody tr')


@pytest.mark.long
def test_a_job_shows_its_attempts_and_history(tenant, open_console):
    earlier = assign(tenant, HOSTILE, ORDER)
    first = Worker(tenant, earlier)
    first.begin("plan")
    first.record(end={"step": "plan", "result": "1"})
    first.write("reserve")
    first.write("release", undoes="reserve")
    end(tenant, first.id, HOSTILE)
    end(tenant, earlier, "canceled")
    job = assign(tenant, HOSTILE, ORDER, redo=True)
    second = Worker(tenant, job)
    second.send(HOSTILE)
    second.begin("charge")
    second.record(send={"step": "charge", "key": "charge-7f3a9c1e"})
    charge = {"resource": ORDER, "action": "charge", "command": 1}
    operation = second.api.send("POST", "/v1/operations", charge, "charge-7f3a9c1e").json()["id"]
    lenient = assign(tenant, "W" * 200, "orders/7")

    page = open_console("/ui/jobs", "auditor")
    content = page.locator("#content")
    expect(rows(page, "Jobs")).to_contain_text(["Reserved", HOSTILE_SHOWN])
    check_appearance(page, "jobs")
    page.get_by_role("link", name="Taken").click()
    expect(rows(page, "Jobs")).to_have_count(1)
    rows(page, "Jobs").get_by_role("link").click()

    expect(rows(page, "Attempts")).to_contain_text([second.id[-6:], HOSTILE_SHOWN])
    expect(rows(page, "History").locator("td:last-child")).to_have_text(
        ["Not done", "Unknown", "Done status 201 · undoes entry 2", "Undone by entry 3", "No write"]
    )
    expect(rows(page, "History")).to_contain_text([operation[-6:], HOSTILE_SHOWN, TARGET])
    expect(content.locator("img, .notice")).to_have_count(0)
    assert not {"\u202e", "\u200b"} & set(page.content())
    check_appearance(page, "job")

    show_job = page.get_by_role("link", name="Show job")
    for run in (earlier, first.id, second.id, job):
        navigate(page, f"/ui/runs/{run}")
        expect(show_job).to_have_attribute("href", f"/ui/jobs/{job}")
    expect(rows(page, "Audit records")).to_contain_text(["name: charge", "Step called", "for a redo"])

    namesake = Run(tenant, name=HOSTILE).id
    with page.expect_response(f"**/v1/assignments/{namesake}"):
        navigate(page, f"/ui/runs/{namesake}")
    expect(content).to_contain_text("Run created")
    expect(show_job).to_have_count(0)

    # Only stored data has a job that is not strict.
    stored = tenant.auditor.call("GET", f"/v1/assignments/{lenient}") | {"strict": False}
    page.route(f"**/v1/assignments/{lenient}", lambda route: route.fulfill(json=stored))
    for other, notice in ((earlier, "was assigned again"), (lenient, "is not strict")):
        navigate(page, f"/ui/jobs/{other}")
        expect(content.locator(".notice")).to_contain_text(notice)
        expect(page.get_by_role("region", name="History")).to_have_count(0)


@pytest.mark.matrix
def test_a_full_history_is_paged_and_filtered(tenant, open_console):
    job = assign(tenant, "import")
    Worker(tenant, job).write("row")
    # Recording this many steps would take minutes.
    body = tenant.auditor.call("GET", f"/v1/assignments/{job}") | {"may_be_incomplete": True}
    body["history"] = [body["history"][0] | {"number": n, "name": f"row-{n}"} for n in range(1, 20_001)]
    body["history"][76]["outcome"] = "lost"

    page = open_console("/ui/jobs", "approver")
    page.route(f"**/v1/assignments/{job}", lambda route: route.fulfill(json=body))
    page.get_by_role("link", name="import").click()
    names = rows(page, "History").locator('[data-label="Name"]')
    expect(names).to_have_text([f"row-{n}" for n in range(20_000, 19_950, -1)])
    expect(page.locator("#content .notice")).to_contain_text("may lack writes")
    page.get_by_role("button", name="Next").click()
    expect(names.first).to_have_text("row-19950")

    page.get_by_role("button", name="Lost 1").click()
    expect(names).to_have_text(["row-77"])
    page.get_by_label("Filter by name or target").fill("ROW-19999")
    expect(page.get_by_text("No entry matches")).to_be_visible()
    page.get_by_role("button", name="All 20,000").click()
    expect(names).to_have_text(["row-19999"])


@pytest.mark.matrix
def test_paused_and_stuck_jobs_are_listed_with_their_cause(tenant, open_console):
    Worker(tenant, assign(tenant, "waits")).release("pause")
    expire_half_done(tenant, "abandoned")
    change_arguments(tenant, "deployed")

    page = open_console("/ui/jobs", "auditor")
    states, content = rows(page, "Jobs").locator('[data-label="State"]'), page.locator("#content")
    page.get_by_role("link", name="Stuck").click()
    expect(states).to_have_text(["Reserved Stuck: other arguments", "Expired Stuck: half done"])
    page.get_by_role("link", name="Paused").click()
    expect(states).to_have_text(["Paused"])

    for name, text in (
        ("waits", "is paused"),
        ("abandoned", "ringfence job continue"),
        ("deployed", "An approver can"),
    ):
        navigate(page, "/ui/jobs")
        page.get_by_role("link", name=name).click()
        expect(content).to_contain_text(text)
        expect(page.get_by_role("button", name="Resolve")).to_have_count(0)


def test_a_job_shows_what_it_waits_for_and_what_it_has_not_applied(tenant, open_console):
    tenant.set_rules(GATED)
    job = assign(tenant, "roll-out", f"{RELEASE}/**")
    for _ in range(2):
        Worker(tenant, job).fail()
    worker = Worker(tenant, job)
    extent = {"further_actions": ["restart"], "covers": [f"{RELEASE}/**"]}
    operation = worker.request_approval("deploy", RELEASE, **extent)
    worker.begin("refund-1", tool={"name": "refund", "conversation": "", "reply": "1", "arguments": "{}"})
    worker.record(end={"step": "refund-1"})
    worker.release("pause", approvals=[operation["approval"]])

    page = open_console(f"/ui/jobs/{job}", "approver")
    requests = page.get_by_role("region", name="Waits for").get_by_role("listitem")
    expect(requests).to_have_text([f"deploy {RELEASE} Pending"])
    # A request can outlast the retention of its attempt's run.
    page.route(
        f"**/v1/runs/{worker.id}", lambda route: route.fulfill(status=404, json={"error": "not_found"})
    )
    expect(page.locator("#content .notice")).to_contain_text("last 3 attempts")
    why = page.get_by_role("region", name="Why it waits")
    expect(why.get_by_role("link", name="Show the request")).to_be_visible()
    requests.get_by_role("link").click()
    expect(definition(page, "Job")).to_have_text("roll-out")
    expect(definition(page, "Further actions")).to_have_text("restart")
    expect(definition(page, "Also covers")).to_have_text(f"{RELEASE}/**")

    tenant.approve(operation)
    navigate(page, "/ui/jobs")
    page.get_by_role("link", name="Ready").click()
    expect(rows(page, "Jobs").locator('[data-label="State"]')).to_have_text(
        ["Paused Ready Stuck: no progress"]
    )

    job = tenant.orchestrator.call("POST", f"/v1/assignments/{job}/continue", {})["id"]
    Worker(tenant, job).release("finish")
    navigate(page, f"/ui/jobs/{job}")
    expect(page.locator(".page-title .badge")).to_have_text(["Finished", "1 not applied"])
    expect(rows(page, "Tool calls that were not applied")).to_contain_text(["Call of refund"])


@pytest.mark.matrix
def test_a_finished_job_lists_the_calls_that_it_has_left_undone(tenant, open_console):
    denied = {"tool": "refund", "arguments": HOSTILE, "state": "denied", "reason": HOSTILE}
    unknown = {"tool": "notify", "arguments": "{}", "state": "newer_state"}
    replaced = {
        "tool": "set_price",
        "arguments": '{"cents": 9}',
        "state": "conflict",
        "is_written_later": True,
    }
    for name, report in (
        ("replaced", {"unapplied_calls": [replaced]}),
        ("undone", {"unapplied_calls": [denied, unknown, replaced], "unapplied_count": 120}),
    ):
        Worker(tenant, assign(tenant, name)).release("finish", **report)

    page = open_console("/ui/jobs", "approver")
    states = rows(page, "Jobs").locator('[data-label="State"]')
    expect(states).to_have_text(["Finished 120 not applied", "Finished"])
    expect(states.first.locator(".success")).to_have_count(0)
    expect(states.last.locator(".success")).to_have_count(1)

    page.get_by_role("link", name="undone").click()
    undone = rows(page, "Tool calls that were not applied")
    expect(undone).to_contain_text([f"A person denied it. Reason: {HOSTILE_SHOWN}", "newer_state"])
    expect(undone).to_have_count(2)
    expect(page.get_by_text("The first 2 of 120")).to_be_visible()
    expect(rows(page, "Calls whose resource the job wrote later")).to_contain_text(["set_price"])
    expect(page.locator("#content img")).to_have_count(0)
    check_appearance(page, "job-undone")


@pytest.mark.matrix
def test_an_unknown_tool_call_is_resolved_as_done(tenant, open_console):
    job = assign(tenant, "refund")
    worker = Worker(tenant, job)
    tool = dict.fromkeys(("name", "conversation", "reply", "arguments"), HOSTILE)
    worker.write("reserve")
    worker.begin(HOSTILE, tool=tool, unguarded=True)
    worker.fail()

    page = open_console(f"/ui/jobs/{job}", "approver", "auditor")
    row, dialog = rows(page, "History").first, page.get_by_role("dialog")
    row.get_by_text("Arguments").click()
    expect(row.locator(".text")).to_have_text([HOSTILE_SHOWN] * 4)
    page.get_by_role("button", name="Resolve this step").click()
    dialog.get_by_role("radio", name="Done").check()
    dialog.get_by_label("Evidence").fill("the ledger has it")
    dialog.get_by_label("Result").fill("re_81")
    dialog.get_by_role("button", name="Resolve step").click()
    expect(dialog.get_by_role("alert")).to_contain_text("expected JSON")
    expect(page.locator("#content img")).to_have_count(0)
    assert not {"\u202e", "\u200b"} & set(page.content())
    check_appearance(page, "resolve-step")

    dialog.get_by_label("Result").fill("9007199254740993")
    dialog.get_by_role("button", name="Resolve step").click()
    expect(row.locator('[data-label="Outcome"]')).to_have_text("Done resolved as done")
    expect(page.locator("#content .notice")).to_have_count(0)
    assert Worker(tenant, job).begin(HOSTILE, tool=tool)["result"] == "9007199254740993"

    navigate(page, f"/ui/runs/{job}")
    expect(rows(page, "Audit records")).to_contain_text(["the ledger has it", "Job needs a person"])


def test_a_step_runs_again_only_as_the_person_has_seen_it(tenant, open_console):
    job = assign(tenant, "ship")
    worker = Worker(tenant, job)
    worker.send("pay")
    worker.fail()

    page = open_console(f"/ui/jobs/{job}", "approver")
    dialog, confirm = page.get_by_role("dialog"), page.get_by_role("button", name="Resolve step")
    page.get_by_role("button", name="Resolve entry 1").click()
    worker = Worker(tenant, job)
    entry = worker.send("pay")
    refresh(page)
    expect(dialog.get_by_role("alert")).to_contain_text("A worker holds the job")
    worker.confirm(entry)
    worker.fail()
    refresh(page)
    expect(dialog.get_by_role("alert")).to_contain_text("The step has changed")
    expect(confirm).to_be_disabled()
    dialog.get_by_role("button", name="Cancel").click()
    expect(page.locator("dialog")).to_have_count(0)

    # The result of the abandoned decision must not be sent.
    page.get_by_role("button", name="Resolve entry 1").click()
    dialog.get_by_role("radio", name="Done").check()
    dialog.get_by_label("Result").fill("1")
    dialog.get_by_role("radio", name="Run again").check()
    expect(dialog).to_contain_text("makes a second one")
    dialog.get_by_label("Evidence").fill("refunded by hand")
    confirm.click()
    expect(rows(page, "History")).to_contain_text(["resolved to run again"])
    assert Worker(tenant, job).begin("pay")["result"] is None


@pytest.mark.matrix
def test_a_write_that_a_freeze_holds_back_is_waiting_until_its_worker_ends(tenant, open_console):
    job = assign(tenant, "ship")
    worker = Worker(tenant, job)
    worker.send("pay")
    tenant.admin.call("POST", "/v1/freeze", {"frozen": True, "reason": "incident"})

    page = open_console(f"/ui/jobs/{job}", "approver")
    outcome = rows(page, "History").locator('[data-label="Outcome"]')
    resolve = page.get_by_role("button", name="Resolve")
    expect(outcome).to_have_text("Waiting for the end of a freeze")
    expect(resolve).to_have_count(0)

    worker.fail()
    refresh(page)
    expect(outcome).to_have_text("Unknown")
    expect(resolve).to_be_visible()


@pytest.mark.parametrize("has_written", [True, pytest.param(False, marks=pytest.mark.matrix)])
def test_a_stopped_job_shows_its_failures_and_its_assigner_continues_it(tenant, open_console, has_written):
    job = assign(tenant, "import", max_attempts=2)
    if has_written:
        worker = Worker(tenant, job)
        worker.write("pay")
        worker.fail()
    for name in ("host-a", "host-b"):
        end(tenant, Worker(tenant, job, worker_name=name).id, "out of memory")

    page = open_console("/ui/jobs?state=stuck", "approver", "orchestrator")
    expect(rows(page, "Jobs").locator('[data-label="State"]')).to_have_text("Stopped Stuck: max attempts")
    page.get_by_role("link", name="import").click()
    notice = page.locator("#content .notice")
    expect(notice).to_contain_text("It keeps its write set" if has_written else "It holds no write set")
    expect(region(page, "Why it waits")).to_contain_text("host-b: failed: out of memory")
    if not has_written:
        check_appearance(page, "job-stopped")

    button(notice, "Continue").click()
    expect(page.get_by_role("dialog")).to_contain_text("This starts no worker")
    button(page, "Continue job").click()
    expect(page.locator(".page-title .badge")).to_have_text(["Reserved"])
    Worker(tenant, definition(page, "ID").inner_text()).write("ship")


@pytest.mark.matrix
def test_only_the_assigner_is_offered_to_continue_a_job(tenant, open_console):
    job = assign(tenant, "import", max_attempts=1)
    Worker(tenant, job).fail()
    page = open_console(f"/ui/jobs/{job}", "approver", "admin")
    expect(page.locator("#content .notice")).to_contain_text("needs the token of its assigner")
    expect(button(page, "Continue")).to_have_count(0)
