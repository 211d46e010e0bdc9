"""Puts text that another party has written into a message."""

import json

# JSON allows these in a string, but a reader can take them for the end of a line.
_SEPARATORS = {0x2028: "\\u2028", 0x2029: "\\u2029"}


def quoted(text: str) -> str:
    """Return a JSON string on one line, whose content cannot pass for a part of the message around it."""
    return json.dumps(text, ensure_ascii=False).translate(_SEPARATORS)
