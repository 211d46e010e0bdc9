"""Relative links in Markdown resolve, and so do the pages that code and scripts name."""

import re
import subprocess
from collections import Counter
from functools import cache
from urllib.parse import unquote, urlsplit

from harness import REPOSITORY

from .sources import files

SHIPPED = ["src", "crates", "cluster", "sdk/python/src", "sdk/typescript/src", ":!*.md"]
# These pages had moved by 0.1.2. Only comments, tests and the help of `collide` in 0.1.0 named them.
MOVED = {"agents", "audit", "collide", "guard", "guides/guard-sled", "operations", "performance"}
# This page described features that have been removed. Only doc comments named it.
REMOVED = {"reference/superseded"}


def prose(page):
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text(encoding="utf-8"))


def anchors(page):
    """Yield the anchors that GitHub gives to the headings."""
    seen = Counter()
    for heading in re.findall(r"(?m)^#+ (.+)", prose(page)):
        slug = re.sub(r"\]\(.*?\)|[^\w -]", "", heading.lower()).replace(" ", "-")
        yield f"{slug}-{seen[slug]}" if seen[slug] else slug
        seen[slug] += 1


@cache
def anchor_set(page):
    return set(anchors(page))


def resolves(page, link):
    url = urlsplit(link)
    if url.scheme:
        # A rustdoc path such as `crate::level` also parses as a scheme.
        return url.scheme in ("http", "https", "mailto")
    target = page.parent / unquote(url.path) if url.path else page
    return target.exists() and (not url.fragment or (target.is_file() and url.fragment in anchor_set(target)))


def broken_links(page):
    links = re.findall(r"(?m)(?:\]\(|^\[[^\]]+\]: +)([^\s)]+)", re.sub(r"`[^`]+`", "code", prose(page)))
    return [link for link in links if not resolves(page, link)]


def test_markdown_links_resolve():
    broken = [f"{page}: {link}" for page in files(".md") for link in broken_links(page)]
    assert not broken, "\n".join(broken)


def test_pages_named_in_code_exist():
    broken = [
        f"{file}: {path}"
        for file in files("", ".md", ".py", ".rs", ".sh", ".sql", ".toml", ".yaml", ".yml")
        # test_site.py names the pages of its own sample manual.
        if not file.is_relative_to(REPOSITORY / "tests/fixtures") and file.name != "test_site.py"
        for path in re.findall(r"(?<!\w/)\bdocs/[\w/-]+\.\w+(?:#[\w-]+)?", file.read_text("utf-8", "replace"))
        if not resolves(REPOSITORY / "README.md", path)
    ]
    assert not broken, "\n".join(broken)


def test_pages_and_anchors_named_in_a_release_exist():
    """The errors and alerts of a release keep sending its users to them."""
    commits = re.findall(r"(?m)^\d\S+ (\w+)", (REPOSITORY / "tests/fixtures/releases").read_text())
    command = ["git", "grep", "-ohE", r"\bdocs/[a-z0-9/-]+\.md(#[a-z0-9_-]+)?", *commits, "--", *SHIPPED]
    links = set(subprocess.check_output(command, cwd=REPOSITORY, text=True).split())
    assert any("#" in link for link in links)

    gone = {f"docs/{page}.md" for page in MOVED | REMOVED}
    links = {link for link in links if urlsplit(link).path not in gone}
    assert sorted(link for link in links if not resolves(REPOSITORY / "README.md", link)) == []


def test_the_crate_list_links_to_every_crate():
    listed = re.findall(r"(?m)^\| \[`[\w-]+`\]\(([\w-]+)\)", prose(REPOSITORY / "crates/README.md"))
    assert sorted(listed) == sorted(file.parent.name for file in REPOSITORY.glob("crates/*/Cargo.toml"))


def test_broken_links_are_detected(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("# A `b`\n```\n# c\n```\n[1](#a-b) [2](page.md#c) [`3`](gone.md)\n\n[4]: lost.md\n")
    assert broken_links(page) == ["page.md#c", "gone.md", "lost.md"]
