"""An approver sees what a guarded service's write will change, whether a job sends it or the gateway does."""

import re
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Tenant
from harness import wait_until

from .browser import check_appearance
from .inventory import ROWS, TIMEOUT_S, Inventory, Write
from .scenarios import approve, button, changed_rows, definition, part, request_rows
from .tab import navigate

WAYS = ["job", "exec"]


@pytest.fixture(scope="module")
def inventory(cluster, postgres, tmp_path_factory):
    with Inventory() as inventory:
        yield inventory.start(
            Tenant(cluster), postgres.create_database(), tmp_path_factory.mktemp("inventory")
        )


@pytest.fixture
def review(inventory, open_console):
    """Provide a write's page and the output of `approval show`, and then approve it in the browser.

    The query `landed` must be false until then, and true afterwards.
    """

    @contextmanager
    def review(way, write, landed):
        with inventory.ask(way, write) as asked:
            page = open_console(f"/ui/approvals/{asked.approval}", "approver", tenant=inventory.tenant)
            shown = inventory.cli("approval", "show", asked.approval)
            expect(definition(page, "Agent's account")).to_have_text("inventory-bot")
            expect(definition(page, "Job").get_by_role("link")).to_have_text([asked.job] if asked.job else [])
            assert_contains(shown, page.get_by_role("heading", level=1).inner_text(), "inventory-bot")
            assert not asked.job or asked.job in shown

            yield page, shown

            assert not inventory.value(landed)
            approve(page)
            expect(page.get_by_text("Approved by")).to_be_visible()
            asked.finish()
            assert inventory.value(landed)

    return review


def assert_contains(text, *parts):
    assert [each for each in parts if each not in text] == [], text


def title(page):
    return page.get_by_role("heading", level=1)


@pytest.mark.long
@pytest.mark.parametrize("way", WAYS)
def test_a_price_shows_the_product_and_what_it_costs_now(review, way):
    write = Write("PUT", "/products/1", {"cents": 9})
    with review(way, write, "SELECT cents = 9 FROM product WHERE id = 1") as (page, shown):
        expect(title(page)).to_contain_text("Widget")
        product = changed_rows(page, "Update 1 row in public.product")
        expect(product.get_by_role("rowheader")).to_have_text("Widget shop/product/1")
        expect(product.get_by_role("cell")).to_have_text(
            ["cents", "100", "9", "margin", "changed, value not shown"]
        )
        expect(page.locator("#content .notice")).to_have_count(0)
        assert_contains(shown, "shop/product/1", "cents", '"100"', "margin", "not shown")
        # The digits can also occur inside a random ID.
        assert not re.search(r"\b4711\b", shown + page.content())
        check_appearance(page, f"price-{way}")


@pytest.mark.matrix
@pytest.mark.parametrize("way", WAYS)
def test_a_bulk_edit_shows_how_many_rows_change_and_how(review, way):
    write = Write("PATCH", "/products", {"category": "cables", "cents": 450})
    with review(way, write, "SELECT count(*) = 40 FROM product WHERE cents = 450") as (page, shown):
        expect(title(page)).to_contain_text("40 products")
        cables = changed_rows(page, "Update 40 rows in public.product")
        expect(cables.get_by_role("rowheader")).to_have_text("Each of 40 rows")
        expect(cables.locator(".value")).to_have_text(["500", "450"])
        check_appearance(page, f"bulk-{way}")

        names = [f"Cable {number} m" for number in range(1, 41)]
        button(page, "Show all 40 rows").click()
        expect(cables.locator("li strong")).to_have_count(40)
        assert sorted(cables.locator("li strong").all_inner_texts()) == sorted(names)
        assert_contains(shown, "500", "450", *names)


@pytest.mark.matrix_except("exec")
@pytest.mark.parametrize("way", WAYS)
def test_a_deletion_shows_the_device_and_the_ports_that_go_with_it(review, way):
    with review(way, Write("DELETE", "/devices/1"), "SELECT count(*) = 0 FROM port") as (page, shown):
        expect(title(page)).to_have_text("Delete device core-1 and 48 ports")
        expect(changed_rows(page, "Delete 1 row in public.device")).to_contain_text("Frankfurt")
        ports = changed_rows(page, "Delete 48 rows in public.port")
        expect(ports.get_by_role("rowheader")).to_have_text(["Each of 2 rows", "Each of 46 rows"])
        expect(ports.locator(".value")).to_have_text(["100G", "10G"])
        expect(page.locator("#content .notice")).to_have_count(0)
        assert_contains(shown, "Frankfurt", "100G", *(f"eth{number}" for number in range(1, 49)))
        check_appearance(page, f"device-{way}")

        navigate(page, "/ui")
        expect(request_rows(page).filter(has_text="Delete device core-1 and 48 ports")).to_have_count(1)
        card = page.get_by_role("article", name="Delete device core-1 and 48 ports")
        expect(changed_rows(card, "Delete 48 rows in public.port")).to_have_count(2)


@pytest.mark.matrix
@pytest.mark.parametrize("way", WAYS)
def test_a_deletion_warns_of_ports_that_are_not_protected(review, way):
    with review(way, Write("DELETE", "/switches/1"), "SELECT count(*) = 0 FROM switch_port") as (page, shown):
        expect(title(page)).to_contain_text("edge-1")
        expect(title(page)).to_contain_text("unprotected")
        warning = part(page, "Changes").locator(".notice")
        expect(warning).to_contain_text("This summary is incomplete")
        expect(warning.get_by_role("listitem")).to_have_text(["public.switch_port"])
        assert_contains(shown, "public.switch_port")
        check_appearance(page, f"unprotected-{way}")

        navigate(page, "/ui?warnings=1")
        expect(request_rows(page)).to_contain_text(["edge-1"])


@pytest.mark.matrix
def test_the_gateway_asks_a_person_only_for_a_refund_over_100(inventory, review):
    def refund(cents):
        return Write("POST", "/payments/1/refunds", {"cents": cents}, read="/payments/1")

    with review("exec", refund(101), "SELECT refunded = 101 FROM payment") as (page, shown):
        expect(definition(page, "Further actions")).to_have_text("large_refund")
        expect(changed_rows(page, "Update 1 row in public.payment").locator(".value")).to_have_text(
            ["0", "101"]
        )
        assert_contains(shown, "large_refund", "Ann")
        check_appearance(page, "refund")

    earlier = inventory.approvals()
    agent = inventory.run_under_exec(refund(100))
    assert agent.wait() == 0, agent.stdout + agent.stderr
    assert (inventory.value("SELECT refunded FROM payment"), inventory.approvals()) == (201, earlier)


@pytest.mark.matrix
def test_a_call_that_is_sent_again_after_a_denial_mentions_it(inventory, open_console):
    def new_request(agent):
        def pending():
            assert agent.running, agent.stdout + agent.stderr
            return inventory.tenant.approver.items("/v1/approvals", state="pending")

        return wait_until("a person is asked", pending, TIMEOUT_S)[0]["id"]

    def deny(approval, agent):
        inventory.cli("approval", "deny", approval, "--reason", "too cheap")
        assert agent.wait(TIMEOUT_S) != 0

    inventory.db.execute(ROWS)
    write = Write("PUT", "/products/1", {"cents": 1})
    deny(new_request(agent := inventory.run_under_exec(write)), agent)
    approval = new_request(agent := inventory.run_under_exec(write))

    page = open_console(f"/ui/approvals/{approval}", "approver", tenant=inventory.tenant)
    cause, shown = 'denied the same command before: "too cheap"', inventory.cli("approval", "show", approval)
    expect(page.locator(".effect-note")).to_contain_text(cause)
    assert "denied the same command before" in shown and shown.count(title(page).inner_text()) == 1
    deny(approval, agent)
