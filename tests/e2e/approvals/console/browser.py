"""Chromium, and the checks that apply to every page."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from playwright.sync_api import Browser, Page, ViewportSize, expect, sync_playwright

from approvals.rules.tenant import Tenant
from harness import REPOSITORY, Api

DESKTOP: ViewportSize = {"width": 1360, "height": 860}
PHONE: ViewportSize = {"width": 375, "height": 740}
THEMES: tuple[Literal["light", "dark"], ...] = ("light", "dark")
TIMEOUT_MS = 60_000
AXE = REPOSITORY / "crates/console/node_modules/axe-core/axe.min.js"
FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--no-first-run",
    # Without a GPU, Chromium would emulate one, which costs more than drawing directly.
    "--disable-gpu",
    "--disable-software-rasterizer",
]
REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation", (event) =>
    reportError(new Error(`CSP violation: ${event.violatedDirective} ${event.blockedURI}`)))"""


@contextmanager
def launch() -> Iterator[Browser]:
    # The headless shell opens a page in a third of the CPU time.
    installed = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    executable = os.environ.get("RINGFENCE_CHROMIUM") or installed
    assert executable, "Chromium is missing; run `scripts/setup chromium` or set RINGFENCE_CHROMIUM"
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=executable, args=FLAGS)


class Pages:
    """Opens pages that share no cookies, and collects their uncaught errors and CSP violations."""

    def __init__(self, browser: Browser) -> None:
        self.errors: list[str] = []
        self._browser = browser
        self._pages: list[Page] = []

    def new(self, **options: Any) -> Page:
        page = self._browser.new_context(**{"viewport": DESKTOP, **options}).new_page()
        page.set_default_timeout(TIMEOUT_MS)
        page.add_init_script(REPORT_VIOLATIONS)
        page.on("pageerror", lambda error: self.errors.append(f"{error.message}\n{error.stack}"))
        self._pages.append(page)
        return page

    def close(self) -> None:
        for page in self._pages:
            page.context.close()


def sign_in_code(tenant: Tenant, *roles: str) -> str:
    """Return a one-time code for a session with the tenant's tokens for these roles, or for the operator."""
    first, *others = (
        tenant.cluster.operator if role == "operator" else getattr(tenant, role) for role in roles
    )
    return one_time_code(first, *others)


def one_time_code(first: Api, *others: Api) -> str:
    body = {"link": True, "tokens": [other.token for other in others]}
    return str(first.call("POST", "/v1/sessions", body)["secret"])


def assert_accessible(page: Page) -> None:
    """Assert that axe-core has no serious or critical finding."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text(encoding="utf-8") + ";0")
    violations = page.evaluate(
        "axe.run({resultTypes: ['violations'], preload: false}).then((r) => r.violations)"
    )
    findings = [
        f"{violation['id']}: {node['html'][:200]}: {node['failureSummary']}"
        for violation in violations
        if violation["impact"] in ("serious", "critical")
        for node in violation["nodes"]
    ]
    assert not findings, "\n".join(findings)


def page_height(page: Page) -> int:
    return int(page.evaluate("document.documentElement.scrollHeight"))


def assert_no_overflow(page: Page) -> None:
    excess = page.evaluate("""Math.max(...[document.documentElement, ...document.querySelectorAll("dialog")]
        .map((element) => element.scrollWidth - element.clientWidth))""")
    assert excess <= 0, f"{page.url} is {excess} pixels wider than the window"


def check_appearance(page: Page, name: str) -> None:
    """Check the page in both themes at both widths. RINGFENCE_SCREENSHOTS names a directory for pictures."""
    directory = os.environ.get("RINGFENCE_SCREENSHOTS")
    for device, size in (("phone", PHONE), ("desktop", DESKTOP)):
        page.set_viewport_size(size)
        for theme in THEMES:
            page.emulate_media(color_scheme=theme)
            if directory:
                page.screenshot(path=Path(directory) / f"{name}-{device}-{theme}.png", full_page=True)
            assert_no_overflow(page)
            # A theme changes only colours, so axe-core checks each theme at one width.
            if (device, theme) in (("phone", "dark"), ("desktop", "light")):
                assert_accessible(page)
    page.emulate_media(color_scheme="light")
