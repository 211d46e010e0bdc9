"""Cluster states for the approver's pages, and the steps that several tests share."""

from typing import Any

from playwright.sync_api import Locator, Page

from approvals.rules.tenant import GATED, RELEASE, Run, Tenant

RULE = GATED | {"show": ["/artifact"], "reversible": False}
ADMISSION = {"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"}


def pending(
    tenant: Tenant, resource: str = RELEASE, name: str = "deployer", **fields: Any
) -> tuple[Run, Any]:
    """Return a new run and its operation, which awaits approval."""
    tenant.set_rules(RULE)
    run = Run(tenant, name=name).acquire(resource)
    return run, run.claim(resource=resource, **{"expected_version": "1", **fields})


def supersede(run: Run, operation: Any) -> Any:
    """Claim the operation again for a newer version, which replaces its approval."""
    return run.claim(operation["key"], resource=operation["resource"], expected_version="2")


def unknown(tenant: Tenant, name: str = "billing", **fields: Any) -> Any:
    """Return an operation whose outcome is unknown."""
    run = Run(tenant, name=name).acquire("orders/7")
    command = {"amount": 4200, "currency": "EUR"}
    operation = run.claim(**{"resource": "orders/7", "action": "charge", "command": command, **fields})
    run.start(operation)
    return run.api.call(
        "POST", f"/v1/operations/{operation['id']}/unknown", {"detail": "timed out after 30 s"}
    )


def approval_page(operation: Any) -> str:
    return f"/ui/approvals/{operation['approval']}"


def button(scope: Page | Locator, name: str) -> Locator:
    return scope.get_by_role("button", name=name, exact=True)


def region(scope: Page | Locator, name: str) -> Locator:
    return scope.get_by_role("region", name=name, exact=True)


def part(scope: Page | Locator, label: str) -> Locator:
    return scope.get_by_role("group", name=label, exact=True)


def definition(scope: Page | Locator, label: str) -> Locator:
    return scope.locator(f'dt:text-is("{label}") + dd')


def changed_rows(scope: Page | Locator, caption: str) -> Locator:
    """Return the groups of equally changed rows in a summary's table."""
    return scope.get_by_role("table", name=caption, exact=True).locator("tbody")


def request_rows(page: Page) -> Locator:
    return page.get_by_role("region", name="Requests").get_by_role("listitem").get_by_role("link")


def unknown_rows(page: Page) -> Locator:
    return page.get_by_role("region", name="Unknown outcomes").get_by_role("listitem").get_by_role("link")


def open_request(page: Page, text: str = "") -> Locator:
    """Open the inbox's only row with this text, and return the full request."""
    request_rows(page).filter(has_text=text).click()
    return page.get_by_role("article")


def approve(page: Page) -> None:
    button(page, "Approve").click()
    button(page, "Approve operation").click()
