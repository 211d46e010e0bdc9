"""The page of a request shows any summary faithfully. The browser is given ones that no guard would make."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import RELEASE, Run

from .browser import check_appearance
from .scenarios import approval_page, button, changed_rows, definition, part, pending, request_rows
from .tab import navigate
from .test_untrusted_text import ESCAPED, INVISIBLE, MARKUP


def counts(table, inserted=0, updated=0, deleted=0):
    return {"table": table, "inserted": inserted, "updated": updated, "deleted": deleted}


def update(name, *columns):
    return {"table": "public.product", "change": "updated", "name": name, "columns": columns}


def summary_of(*rows, **members):
    tables = [counts("public.product", updated=len(rows))]
    return {"title": "Update products", "tables": tables, "rows": rows, "seal": "1", **members}


REPRICED = {"name": "cents", "old": "100", "new": "9"}
PRICE = summary_of(update("Widget", REPRICED))


@pytest.fixture
def show(open_console, tenant):
    """Open a request in the inbox, with these members added to its operation."""
    _, operation = pending(tenant)
    page = open_console("/ui/runs", "approver")

    def show(**members):
        page.route(
            f"**/v1/operations/{operation['id']}", lambda route: route.fulfill(json=operation | members)
        )
        waiting = {"items": [operation | members]}
        page.route("**/v1/operations?state=awaiting*", lambda route: route.fulfill(json=waiting))
        navigate(page, f"/ui?open={operation['approval']}")
        return page.get_by_role("article")

    return show


def test_a_summary_says_what_it_leaves_out(show):
    long = {"name": "notes", "old": "a" * 256, "new": "a" * 256, "truncated": True}
    words = {"name": "colour", "old": None, "new": "null"}
    rows = [update("Widget", REPRICED, {"name": "cost"}, words), update("Bolt", long), update("Nut", long)]
    card = show(summary=summary_of(*rows, unprotected_tables=["public.audit_log"]))

    changes = part(card, "Changes")
    expect(changes.locator(".notice")).to_contain_text(["public.audit_log", "Some values are truncated"])
    expect(changes.get_by_role("row", name="cost changed, value not shown")).to_be_visible()
    expect(changes.get_by_role("row", name="colour").locator(".value")).to_have_text(["null"])
    expect(request_rows(card.page).filter(has_text="Update products")).to_contain_text("Warning")
    # Truncated values only look equal, so their rows stay apart.
    expect(changes.get_by_text("Truncated", exact=True)).to_have_count(2)
    check_appearance(card.page, "summary-omissions")

    tables = [counts("public.port", inserted=1, deleted=4800)]
    card = show(summary={"title": "Replace ports", "tables": tables})
    expect(changes.locator(".notice")).to_contain_text("Only counts are shown")
    expect(changes.get_by_role("listitem")).to_have_text(
        ["Insert 1 row in public.port", "Delete 4,800 rows in public.port"]
    )


@pytest.mark.matrix
def test_one_other_change_stands_out_among_many_equal_ones(show):
    rows = [update(f"Cable {number}", REPRICED) for number in range(40)]
    rows[30] = update("Server", REPRICED | {"old": "900000"})
    card = show(summary=summary_of(*rows))

    groups = changed_rows(card, "Update 40 rows in public.product")
    expect(groups).to_contain_text(["Server", "Each of 39 rows"])
    expect(groups.locator(".value")).to_have_text(["900000", "9", "100", "9"])
    button(card, "Show all 39 rows").click()
    expect(groups.last.get_by_role("listitem").filter(has_text="Cable")).to_have_count(39)


@pytest.mark.matrix
def test_a_covered_scope_is_named_unless_it_is_a_listed_row(show):
    row = update("Widget", REPRICED) | {"resource": "product/1"}
    covers = definition(show(summary=summary_of(row), covers=["port/**", "product/1"]), "Also covers")
    expect(covers).to_contain_text("1 resource in the table of changes")
    expect(covers.get_by_role("link")).to_have_text(["port/**"])


def test_every_part_of_a_summary_stays_text(show):
    hostile = MARKUP + INVISIBLE
    row = update(hostile, dict.fromkeys(("name", "old", "new"), hostile)) | {
        "table": hostile,
        "resource": hostile,
    }
    members = {"title": hostile, "account": hostile, "unprotected_tables": [hostile]}
    card = show(summary=summary_of(row, tables=[counts(hostile, updated=1)], **members))

    expect(card.locator(".text").filter(has_text=MARKUP + ESCAPED)).to_have_count(9)
    expect(card.locator("img, b")).to_have_count(0)
    assert not set(INVISIBLE) & set(card.page.locator("html").text_content())


@pytest.mark.matrix
def test_a_malformed_summary_is_shown_as_it_is(show):
    for summary in (
        "text",
        PRICE | {"title": {"a": 1}},
        PRICE | {"rows": [None]},
        PRICE | {"rows": [update("Widget", {"name": "cents", "old": [1]})]},
        PRICE | {"tables": [counts("public.product", updated=2)]},
        PRICE | {"also_drops": ["public.port"]},
    ):
        card = show(summary=summary)
        expect(part(card, "Changes").locator(".notice")).to_contain_text("is malformed")
        expect(part(card, "Changes").locator(".json")).to_be_visible()
        expect(card.get_by_role("heading")).to_have_text(f"deploy {RELEASE}")
        expect(request_rows(card.page)).to_contain_text(f"deploy {RELEASE}")
        expect(button(card, "Deny")).to_be_enabled()


def test_the_summary_of_a_newer_request_is_not_shown(show):
    card = show(summary=PRICE, covers=["port/**"], approval="apr_newer")
    expect(card.get_by_role("link", name="newer approval")).to_have_attribute(
        "href", "/ui/approvals/apr_newer"
    )
    expect(card.page.get_by_role("main")).not_to_contain_text("Update products")
    expect(card).not_to_contain_text("Widget")
    expect(card).not_to_contain_text("port/**")
    expect(button(card, "Approve")).to_be_disabled()


def test_a_request_cannot_be_approved_before_its_summary_is_shown(open_console, tenant):
    _, operation = pending(tenant)
    page, held = open_console("/ui/runs", "approver"), []
    page.route(f"**/v1/operations/{operation['id']}", lambda route: held.append(route))
    with page.expect_request(f"**/v1/operations/{operation['id']}"):
        navigate(page, approval_page(operation))
    expect(button(page, "Deny")).to_be_enabled()
    expect(button(page, "Approve")).to_be_disabled()

    held[0].fulfill(json=operation | {"summary": PRICE})
    button(page, "Approve").click()
    expect(page.get_by_role("dialog").locator(".value")).to_have_text(["100", "9"])


@pytest.mark.matrix
def test_a_request_has_no_empty_fields_and_explains_the_last_change(open_console, tenant):
    tenant.set_rules({"scope": RELEASE, "approval": "per_operation"})
    earlier, run = Run(tenant, name="hotfix"), Run(tenant).acquire()
    operation = run.claim(command=None)
    page = open_console(approval_page(operation), "approver")
    expect(page.locator("#content dt")).to_have_text(
        ["Run", "Requested by", "Requested at", "Resource", "Action"]
    )
    expect(page.locator(".json")).to_have_count(0)

    approval = tenant.approver.call("GET", f"/v1/approvals/{operation['approval']}")
    write = {"resource": RELEASE, "version": "7", "changed_fields": ["artifact"], "run": earlier.id}
    for at, text in (
        ("2001-01-01T00:00:00Z", "before this request"),
        ("2999-01-01T00:00:00Z", "may not have seen"),
    ):
        body = approval | {"last_writes": [write | {"at": at}]}
        page.route(f"**/v1/approvals/{approval['id']}", lambda route, _, body=body: route.fulfill(json=body))
        navigate(page, approval_page(operation))
        expect(definition(page, "Last change")).to_contain_text(f"changed artifact of {RELEASE}")
        expect(definition(page, "Last change")).to_contain_text(text)


def test_a_value_that_is_not_bound_is_marked(show):
    columns = [{"name": "account", "new": "DE11"}, {"name": "created", "new": "2030-01-02 12:00:00+00"}]
    payout = {"table": "public.payout", "change": "inserted", "resource": "payout/7", "columns": columns}
    changed = {"name": "changed", "old": "2030-01-01", "new": "2030-01-02"}
    tables = [counts("public.payout", inserted=1), counts("public.product", updated=1)]
    summary = summary_of(payout, update("Widget", REPRICED, changed), tables=tables)

    card = show(summary=summary | {"seal": "p;c;;rows=a,b;unbound=0:r.1,1:1;mac"})
    marked = part(card, "Changes").locator("th, td:not(:has(li)), li").filter(has_text="Can still differ")
    expect(marked).to_contain_text(["payout/7", "created", "2030-01-02"])
    expect(marked).to_have_count(3)
    expect(card.locator(".notice")).to_have_count(0)
    check_appearance(card.page, "summary-unbound")

    card = show(summary=summary | {"seal": "p;c;;mac"})
    expect(card.locator(".notice")).to_contain_text("All rows and values can still differ")


@pytest.mark.matrix
def test_a_summary_comes_with_the_rest_of_its_effect(open_console, tenant):
    _, operation = pending(tenant)
    page = open_console("/ui/runs", "approver")
    approval = tenant.approver.call("GET", f"/v1/approvals/{operation['approval']}")
    members = {"summary": PRICE, "covers": ["port/1", "port/2"]}
    page.route(f"**/v1/operations/{operation['id']}", lambda route: route.fulfill(json=operation | members))

    known, cause = (
        f"deploy {RELEASE}; also covers port/1, port/2",
        "approver:ada denied the same command before",
    )
    shown = f"deploy {RELEASE} (artifact: 7)"
    for effect, notes in ((known, []), (shown, [f"Note{shown}"]), (f"{known}; {cause}", [f"Note{cause}"])):
        body = approval | {"effect": effect}
        page.route(f"**/v1/approvals/{approval['id']}", lambda route, _, body=body: route.fulfill(json=body))
        navigate(page, "/ui/runs")
        navigate(page, approval_page(operation))
        expect(part(page, "Changes")).to_be_visible()
        expect(page.locator(".effect-note")).to_have_text(notes)
    check_appearance(page, "summary-note")
