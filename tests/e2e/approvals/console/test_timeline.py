"""The timeline of a resource."""

import re
from itertools import pairwise

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from harness import wait_until

from .history import (
    ORDER,
    POLICY,
    charge_receipt,
    collide,
    enqueue,
    holder,
    read_lease,
    receipt,
    release,
    start_charge,
)

PAGE = f"/ui/resources/{POLICY}"


def center(locator):
    box = locator.bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


def test_picture_explains_a_stale_fence(tenant, open_console, cleanup):
    old, new = (run.lease["fence"] for run in collide(tenant, cleanup))
    page = open_console(PAGE, "auditor")
    explanation = f"Write rejected: fence {old} is stale (lease ended: revoked); “agent B” held fence {new}."
    expect(page.get_by_role("list", name="Explanations")).to_contain_text(explanation)
    expect(page.locator(".timeline-lanes li")).to_contain_text(["agent A", "agent B"])
    expect(page.locator(".bar text")).to_have_text([f"fence {old}", "revoked", "waiting", f"fence {new}"])
    expect(page.locator(".mark text")).to_have_text(["accepted", "accepted", "replayed", "stale_fence"])

    shapes = page.locator(".mark .shape-outline").all()
    assert len({shape.get_attribute("d") for shape in shapes}) == 3
    xs, ys = zip(*map(center, shapes), strict=True)
    assert all(right - left >= 30 for left, right in pairwise(xs))
    bars = page.locator(".bar-held").all()
    lanes = [center(bar)[1] for bar in bars]
    assert [min((0, 1), key=lambda lane: abs(lanes[lane] - y)) for y in ys] == [0, 1, 1, 0]
    ended = bars[0].bounding_box()
    assert xs[0] < ended["x"] + ended["width"] < xs[1]

    page.get_by_role("img", name="Write rejected").focus()
    page.keyboard.press("ArrowLeft")
    expect(page.get_by_role("img", name="Target replayed")).to_be_focused()
    page.keyboard.press("Home")
    expect(page.locator(".notes .selected")).to_contain_text(f"Held fence {old}; ended: revoked (hung).")

    page.get_by_role("button", name="Table").click()
    rows = page.get_by_role("table", name="Timeline").locator("tbody tr")
    expect(rows).to_have_count(6)
    expect(rows.first).to_contain_text(explanation)


@pytest.mark.matrix
def test_picture_explains_a_stale_version_and_how_leases_ended(tenant, open_console):
    expired = holder(tenant, "paused", POLICY, "optimistic", ttl_ms=1000)
    wait_until("the lease expires", lambda: read_lease(tenant, expired.lease)["state"] == "ended")
    first, second = (holder(tenant, name, POLICY, "optimistic") for name in ("agent A", "agent B"))
    for _ in range(2):
        receipt(tenant, first, "completed", precondition='"41"', resulting_etag='"42"')
    receipt(tenant, second, "rejected", precondition='"41"', error="stale_version")
    receipt(tenant, second, "rejected", error="stale_fence")
    release(first)
    write_set = {"write_set": [{"scope": POLICY, "mode": "exclusive"}]}
    assert Run(tenant, name="late").api.send("POST", "/v1/leases", write_set).status_code == 409
    tenant.admin.call("POST", "/v1/leases", {**write_set, "break_glass": {"reason": "incident"}})

    page = open_console(PAGE, "auditor")
    expect(page.locator(".bar-end")).to_have_text(["expired", "released", "break-glass"])
    expect(page.locator(".mark text")).to_have_text(
        ["accepted", "stale_version", "stale_fence", "write_set_conflict"]
    )
    expect(page.locator(".notes > li")).to_contain_text(
        [
            "version 41 is stale; “agent A” had replaced it with version 42",
            "the loaded records show no newer lease",
            f"while “agent B” held fence {second.lease['fence']}",
        ]
    )


@pytest.mark.matrix
def test_late_receipts_return_to_their_leases_in_order(tenant, open_console):
    runs = []
    for name in ("agent A", "agent B", "agent C"):
        runs.append(holder(tenant, name, POLICY))
        release(runs[-1])
    first, second, _ = runs
    receipt(tenant, first, "completed", resulting_etag="1")
    receipt(tenant, second, "completed", resulting_etag="2")
    receipt(tenant, first, "rejected", error="stale_fence")
    # This write followed B's, so it cannot have been within A's lease.
    receipt(tenant, first, "completed", resulting_etag="3")
    page = open_console(PAGE, "auditor")
    expect(page.locator(".notes")).to_contain_text(
        f"“agent B” had been granted fence {second.lease['fence']}"
    )
    expect(page.locator(".mark")).to_have_count(4)
    expect(page.get_by_role("img", name="The receipt arrived later")).to_have_count(2)

    bars = [bar.bounding_box() for bar in page.locator(".bar-held").all()]
    xs = [center(shape)[0] for shape in page.locator(".mark .shape-outline").all()]
    within = [[index for index, bar in enumerate(bars) if 0 < x - bar["x"] < bar["width"]] for x in xs]
    assert within == [[0], [1], [], []]


@pytest.mark.matrix
def test_operation_and_its_receipt_are_one_mark(tenant, open_console):
    run = holder(tenant, "billing", ORDER)
    operation = start_charge(run, "charge-7f3a9c1e")
    charge_receipt(tenant, run, operation, "completed", resulting_etag='"2"')
    run.complete(operation)
    start_charge(run, "refund-7f3a9c1e", action="refund")
    release(run)
    page = open_console(f"/ui/resources/{ORDER}", "auditor")
    expect(page.locator(".mark text")).to_have_text(["accepted", "unknown"])


@pytest.mark.matrix
def test_timeline_loads_older_records_and_follows_new_ones(tenant, open_console):
    release(holder(tenant, "early", POLICY))
    run = holder(tenant, "writer", POLICY)
    for version in range(100):
        receipt(tenant, run, "completed", resulting_etag=str(version))
    page = open_console(PAGE, "auditor")
    expect(page.locator(".mark text")).to_have_text(["accepted \u00d7100"])
    expect(page.locator(".bar text")).to_have_text([f"fence {run.lease['fence']}"])

    page.get_by_role("button", name="Load older").click()
    expect(page.locator(".timeline-lanes li")).to_contain_text(["early", "writer"])
    with page.expect_request(re.compile(r"/v1/audit\?.*after=\d+")):
        release(run)
    expect(page.locator(".bar-end")).to_have_text(["released", "released"])


@pytest.mark.matrix
def test_a_members_timeline_has_each_wait_for_its_pool(tenant, open_console, cleanup):
    members = ["gpu/a", "gpu/b"]
    first, second = (holder(tenant, name, member) for name, member in zip("AB", members, strict=True))
    for name in ("elsewhere", "here"):
        enqueue(tenant, Run(tenant, name=name), None, cleanup, members)
    body = {"write_set": [], "pool": [{"scope": each, "mode": "exclusive"} for each in members], "wait_ms": 1}
    assert Run(tenant, name="late").api.send("POST", "/v1/leases", body).is_client_error
    release(second)
    release(first)

    page = open_console("/ui/resources/gpu/a", "auditor")
    stories = [
        "“A” at .*ended: released",
        "“elsewhere” at .*Waited for a pool, and got gpu/b",
        "“here” at .*after waiting",
        "“late” at .*left the queue: timed out",
    ]
    expect(page.locator(".bar > title")).to_have_text([re.compile(story) for story in stories])
    starts = [
        bar.bounding_box()["x"]
        for bar in page.locator(".bar-held >> nth=0").all() + page.locator(".bar-wait").all()
    ]
    assert len(starts) == len(stories) and all(left < right for left, right in pairwise(starts))
