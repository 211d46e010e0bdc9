"""Extracts examples from the pages of the manual."""

import re

from harness import REPOSITORY


def read(page: str) -> str:
    return (REPOSITORY / "docs" / page).read_text(encoding="utf-8")


def blocks(page: str, language: str) -> list[str]:
    """Return the fenced code blocks in one language."""
    found = re.findall(rf"^```{language}\n(.*?)^```", read(page), re.MULTILINE | re.DOTALL)
    assert found, f"{page} has no {language} block"
    return found


def vectors(page: str) -> list[tuple[str, str]]:
    """Return the table rows that consist of two code spans."""
    found = re.findall(r"^\| `([^`]+)` \| `([^`]+)` \|$", read(page), re.MULTILINE)
    assert found, f"{page} has no test vectors"
    return found
