"""The site of a small manual works in a browser, and a faulty manual fails. .ci/run builds the real one."""

import re
import subprocess
from threading import Thread

import pytest
from playwright.sync_api import expect

from approvals.console.browser import Pages, launch
from harness import wait_until
from harness.api import HTTP
from harness.selection import first_in_ci
from manual import build
from manual.pages import ManualError, write
from manual.server import listen

FILES = {
    "docs/README.md": "# Manual\n\nA summary.\n\n## Operators\n\n- **Tasks:** [Guide](guide.md)\n",
    "docs/guide.md": (
        "# Guide\n\nSee the [design](../DESIGN.md#the---once-flag), but not `[this](code.md)`.\n\n"
        "## Unknown writes\n\nSet `settle_ms`, as in the [examples](../examples).\n"
    ),
    "DESIGN.md": "# Design\n\n## The `--once` flag\n\nSee the [guide](docs/guide.md#unknown-writes).\n",
    "examples/app.py": "print('tracked')\n",
}


def build_with(directory, additions):
    """Build FILES, after appending to some of them and adding others that Git does not track."""
    for name in FILES | additions:
        write(directory / name, (FILES.get(name, "") + additions.get(name, "")).encode())
    for arguments in (["init", "--quiet"], ["add", *FILES]):
        subprocess.run(["git", *arguments], cwd=directory, check=True)
    return build(directory, directory / "target")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with listen(build_with(tmp_path_factory.mktemp("manual"), {"examples/local.secret": "x"}), 0) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def test_search_leads_to_a_section_and_its_sources_without_other_hosts(site):
    with launch() as browser:
        pages, foreign = Pages(browser), []
        page = pages.new()
        page.route(lambda url: not url.startswith(site), lambda it: foreign.append(it.request) or it.abort())
        page.goto(site)
        button, field = page.get_by_role("button", name="Search").first, page.get_by_placeholder("Search")
        # The button does nothing until the page's scripts have started.
        wait_until("the search opens", lambda: field.is_visible() or button.dispatch_event("click"))
        field.fill("settle_ms unknown")
        page.get_by_role("link", name="settle_ms").click()
        expect(page).to_have_url(re.compile(r"/guide\.html#unknown-writes$"))

        page.get_by_role("link", name="examples").click()
        expect(page.locator(".rp-doc li")).to_have_text(["app.py"])
        page.get_by_role("link", name="app.py").click()
        expect(page.locator("body")).to_have_text(FILES["examples/app.py"])
        assert (foreign, pages.errors) == ([], [])


def test_llms_txt_links_to_markdown(site):
    index = HTTP.get(f"{site}llms.txt").text
    assert index == "# ringfence\n\n> A summary.\n\n## Operators\n\n- [Guide](guide.md): Tasks\n"
    assert "[design](repository/DESIGN.md#the---once-flag)" in HTTP.get(f"{site}guide.md").text
    assert HTTP.get(f"{site}repository/DESIGN.md").text == FILES["DESIGN.md"].replace("docs/", "../")


@pytest.mark.parametrize(
    ("additions", "error"),
    [
        ({"docs/guide.md": "[a](gone.md)"}, "docs/guide.md links to gone.md, which does not exist"),
        ({"DESIGN.md": "\n[a]: gone.rs"}, "DESIGN.md links to gone.rs, which does not exist"),
        ({"DESIGN.md": "[a](local.secret)", "local.secret": "x"}, "which Git does not track"),
        *first_in_ci(
            (
                {"docs/guide.md": "[a](new.md)", "docs/new.md": "# New"},
                "docs/new.md is not in the navigation",
            ),
            ({"docs/guide.md": "[a](../DESIGN.md#gone)"}, "(?s)Dead anchors.*DESIGN.md#gone"),
        ),
    ],
    ids=["page", "source", "untracked", "navigation", "anchor"],
)
def test_faulty_manual_is_not_built(tmp_path, additions, error):
    with pytest.raises(ManualError, match=error):
        build_with(tmp_path, additions)
