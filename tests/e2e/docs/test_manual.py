"""The manual describes the current release, and its first part stands alone."""

import re

import pytest

from harness import REPOSITORY
from manual import navigation

from .pages import read

PAGES = sorted(str(page.relative_to(REPOSITORY / "docs")) for page in REPOSITORY.glob("docs/**/*.md"))
ABOUT_UPGRADES = {"operating/advisories.md", "operating/upgrade.md", "reference/formats.md"}
RELEASES = re.findall(r"(?m)^\d\S+", (REPOSITORY / "tests/fixtures/releases").read_text())
HISTORY = re.compile(
    rf"(?i)(?<![\d.])(?:{'|'.join(map(re.escape, RELEASES))})(?!\.?\d)|\bfeature\s+levels?\b|\blevel\s+\d+"
)
# The option, key and metric that exist for upgrades, and links to the upgrade page.
EXEMPT = re.compile(r"--max-feature-level <.*\n.*|\| `\w+_feature_level` \|.*|\[[^\]]+\]\([^)]*upgrade\.md")
STRICT = re.compile(r"(?i)\bstrict\b")

README = "../README.md"
JOB = re.compile(r"(?i)(?<![a-z])(?:job|assignment)s?(?![a-z])")
MAX_CORE_TERMS = 15


def history(text):
    return HISTORY.findall(EXEMPT.sub("", text))


def test_releases_and_feature_levels_appear_only_on_pages_about_upgrades():
    found = {page: mentions for page in set(PAGES) - ABOUT_UPGRADES if (mentions := history(read(page)))}
    assert not found, f"move what still holds to docs/operating/upgrade.md: {found}"


@pytest.mark.parametrize(
    ("text", "is_history"),
    [
        ("It was added in 0.1.1.", True),
        ("It needs feature\nlevel 10.", True),
        ("Connect to 10.0.1.1, at the top level.", False),
        ("See [feature levels](upgrade.md#feature-levels).", False),
    ],
)
def test_history_is_detected(text, is_history):
    assert bool(history(text)) == is_history


def first_part():
    """Return the pages of the first part, in the order of the navigation."""
    title, groups = next(iter(navigation.read(read("README.md")).items()))
    assert title == "Leases and the guard"
    return navigation.paths({title: groups})


def test_the_manual_and_the_readme_lead_with_the_tutorial():
    assert first_part()[0] == "guides/tutorial.md"
    assert re.findall(r"docs/(guides/[\w-]+\.md)", read(README))[0] == "guides/tutorial.md"


def test_the_first_part_never_mentions_a_job():
    found = {page: mentions for page in first_part() if (mentions := JOB.findall(read(page)))}
    assert not found, f"use a lease, or move the topic to a later part: {found}"


def test_a_job_is_detected_in_prose_and_in_code():
    assert all(map(JOB.search, ["Jobs run", "client.assign_job(name)", "[steps](jobs.md)"]))
    assert not JOB.search("an odd jobber assigns it")


def test_the_first_part_needs_few_terms():
    section = read("concepts/glossary.md").split("\n## ")[1]
    terms = re.findall(r"(?m)^\| ([a-z ]+) \|", section)
    assert section.startswith("Leases and the guard") and "lease" in terms
    assert len(terms) <= MAX_CORE_TERMS


def test_the_part_on_approvals_never_mentions_the_gateway():
    title = "Rules, approvals and the audit journal"
    pages = navigation.paths({title: navigation.read(read("README.md"))[title]})
    found = [page for page in pages if re.search(r"(?i)gateway|\bexec\b", read(page))]
    assert pages and not found, f"use a guarded service, or move the topic to the next part: {found}"


def test_no_guide_says_strict():
    guides = [README, "quickstart.md", *(page for page in PAGES if page.startswith("guides/"))]
    found = [page for page in guides if STRICT.search(read(page))]
    assert not found, f'say "job", and use `assign_job`: {found}'


def test_strict_is_detected_only_as_a_word():
    assert STRICT.search("assign(name, strict=True)") and STRICT.search("Strict jobs")
    assert not STRICT.search("StrictJson restricts the body")
