"""A loaded console that tests use in turn. Loading its modules costs more than the rest of most tests."""

from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, Page, ViewportSize

from .browser import DESKTOP, Pages

# The detour unmounts the current page, so that no assertion can match its content.
NAVIGATE = """async (path) => {
    const { navigate } = await import("/ui/assets/lib/router.js");
    for (const [url, replace] of [["/ui/nowhere", false], [path, true]]) {
        navigate(url, { replace });
        await new Promise(requestAnimationFrame);
    }
}"""
# Unmounts everything, as the end of a session does. A heartbeat in flight may still set the old summary.
END_SESSION = """async () => {
    const { session } = await import("/ui/assets/lib/session.js");
    const { connection } = await import("/ui/assets/lib/connection.js");
    session.set(null);
    do await new Promise((resolve) => setTimeout(resolve, 20));
    while (connection.value.summary || connection.value.status !== "live");
}"""


def navigate(page: Page, path: str) -> None:
    """Open a path without a page load."""
    page.evaluate(NAVIGATE, path)


def refresh(page: Page) -> None:
    """Reload the page's data without waiting for its next poll."""
    page.evaluate("import('/ui/assets/lib/poll.js').then((poll) => poll.refreshAll())")


class SharedTab:
    """A page that shows the sign-in form between tests."""

    def __init__(self, browser: Browser, origin: str) -> None:
        self.origin = origin
        self.in_use = False
        self._pages = Pages(browser)
        self._page: Page | None = None

    @contextmanager
    def open(self, path: str, viewport: ViewportSize = DESKTOP) -> Iterator[Page]:
        """Lend the page to a test. An uncaught error or a CSP violation fails that test."""
        # If the page cannot be reset, the next test gets a new one.
        page, self._page = self._page, None
        self._pages.errors.clear()
        if page:
            page.set_viewport_size(viewport)
            navigate(page, path)
        else:
            page = self._pages.new(base_url=self.origin, viewport=viewport)
            page.goto(path)
        self.in_use = True
        try:
            yield page
        finally:
            self.in_use = False
        page.unroute_all(behavior="ignoreErrors")
        page.evaluate(END_SESSION)
        self._page = page
        assert self._pages.errors == []
