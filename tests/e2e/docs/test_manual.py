"""The manual describes the current release, and a newcomer reaches each result after little reading."""

import re

import pytest

from harness import REPOSITORY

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
README_WORD_LIMIT = 1000
MAX_WORDS_TO_A_RESULT = 2500
# The guide of each entry point, and the heading at which its optional part starts, if it has one.
ENTRY_POINTS = {
    "guides/exec.md": None,
    "guides/assignments.md": None,
    "guides/run-once.md": None,
    "guides/guard-python.md": "## Test a guarded route",
}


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


def words(text):
    """Count as `wc -w` does, so code and markup count too."""
    return len(text.split())


def links(text):
    return re.findall(r"\]\(([^)#]+)", text)


def prerequisites(text):
    """Return the links in sentences that start with "You need", which a reader has to follow."""
    return links(" ".join(re.findall(r"(?s)You (?:also )?need .*?[.:]\s", text)))


def required_reading(page, end=None):
    """Return the text of the README, of a guide up to `end`, and of all that the guide needs, by file."""
    docs, text = REPOSITORY / "docs", read(page)
    guide = (docs / page).resolve()
    found = {(docs / README).resolve(): read(README), guide: text[: text.index(end)] if end else text}
    unread = [guide]
    while unread:
        file = unread.pop()
        for needed in {(file.parent / link).resolve() for link in prerequisites(found[file])} - found.keys():
            found[needed] = needed.read_text(encoding="utf-8")
            unread.append(needed)
    return found


def test_the_readme_stays_short():
    assert words(read(README)) < README_WORD_LIMIT, "move details to the manual"


@pytest.mark.parametrize(("page", "end"), ENTRY_POINTS.items(), ids=list(ENTRY_POINTS))
def test_each_result_is_a_short_read_from_the_start_of_the_readme(page, end):
    reading = required_reading(page, end)
    assert "```text" in reading[(REPOSITORY / "docs" / page).resolve()], "the guide shows no result"
    counts = {file: words(text) for file, text in reading.items()}
    assert sum(counts.values()) <= MAX_WORDS_TO_A_RESULT, f"move a topic to another page: {counts}"


def test_required_reading_follows_only_prerequisites(tmp_path):
    (tmp_path / "guide.md").write_text("You need [a client](client.md#install). See [more](more.md).\n")
    (tmp_path / "client.md").write_text("You need Python 3.10 and [a shop](shop.py).\n")
    (tmp_path / "shop.py").touch()
    names = [file.name for file in required_reading(tmp_path / "guide.md")]
    assert names == ["README.md", "guide.md", "client.md", "shop.py"]


@pytest.mark.parametrize(
    "page", [README, "README.md", "quickstart.md", "concepts/choosing.md", "../examples/README.md"]
)
def test_each_overview_leads_with_the_four_entry_points(page):
    guides = re.findall(r"guides/[\w-]+\.md", read(page))
    assert guides[:4] == list(ENTRY_POINTS)


def test_no_guide_says_strict():
    guides = [README, "quickstart.md", *(page for page in PAGES if page.startswith("guides/"))]
    found = [page for page in guides if STRICT.search(read(page))]
    assert not found, f'say "job", and use `assign_job`: {found}'


def test_strict_is_detected_only_as_a_word():
    assert STRICT.search("assign(name, strict=True)") and STRICT.search("Strict jobs")
    assert not STRICT.search("StrictJson restricts the body")
