"""The manual describes the current release."""

import re

import pytest

from harness import REPOSITORY

from .pages import read

PAGES = sorted(str(page.relative_to(REPOSITORY / "docs")) for page in REPOSITORY.glob("docs/**/*.md"))
ABOUT_UPGRADES = {"operating/upgrade.md", "reference/formats.md"}
RELEASES = re.findall(r"(?m)^\d\S+", (REPOSITORY / "tests/fixtures/releases").read_text())
HISTORY = re.compile(
    rf"(?i)(?<![\d.])(?:{'|'.join(map(re.escape, RELEASES))})(?!\.?\d)|\bfeature\s+levels?\b|\blevel\s+\d+"
)
# The option, key and metric that exist for upgrades, and links to the upgrade page.
EXEMPT = re.compile(r"--max-feature-level <.*\n.*|\| `\w+_feature_level` \|.*|\[[^\]]+\]\([^)]*upgrade\.md")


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
