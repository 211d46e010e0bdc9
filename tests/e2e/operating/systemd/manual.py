"""The commands and overrides that the operating manual prints."""

import re
import textwrap

from docs.pages import read


def printed(page: str, text: str) -> str:
    """Return the first code block that contains the text."""
    blocks = re.findall(r"(?ms)^ *```\w+\n(.*?)^ *```", read(f"operating/{page}.md"))
    found = [block for block in blocks if text in block]
    assert found, f"{page}.md has no code block with {text!r}"
    return textwrap.dedent(found[0])


def table_override() -> str:
    """Return an override with every setting in the installation page's table."""
    table = read("operating/install.md").split("| Add to `[Service]` |")[1].split("\n\n")[0]
    return "\n".join(["[Service]", *re.findall(r"`(\w+=[^`]+)`", table), ""])
