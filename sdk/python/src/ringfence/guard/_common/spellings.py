"""Resource IDs that a database may take for one row, such as `note/7` and `note/07`.

In a text column they are two rows, so the guard can make their writes take turns, but cannot merge them.
"""

import re
from decimal import Context, Decimal

_UUID = re.compile(r"(?:urn:)?(?:uuid:)?(?<![0-9a-f])((?:[0-9a-f]-?){31}[0-9a-f])(?![0-9a-f])", re.IGNORECASE)
_USUAL = re.compile(r"0|-?[1-9][0-9]*|[0-9a-f]{32}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_INTEGER = re.compile(
    r"[+-]?([0-9][0-9_]*(\.0*)?|[0-9.]+e[+-]?[0-9]+|0x0*[0-9a-f]{1,16}|0o[0-7]+|0b[01]+)", re.IGNORECASE
)
# Escaped white space and braces, which PostgreSQL ignores around a number or a UUID.
_PADDING = re.compile(r"~(20|0[9a-d]|7[bd])")
_LEADING_ZEROS = re.compile(r"(?<![0-9])\+?0*(?=[0-9])")
_FOLDED = re.compile(r"[a-z]+|[1-9][0-9]*")
_DECIMAL = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)(e[+-]?[0-9]{1,2})?")
_PREFIXED = re.compile(r"[+-]?0(x[0-9a-f]{1,32}|o[0-7]{1,64}|b[01]{1,128})")


def fold(resource: str) -> str:
    """Return a name that is the same for every letter case, and every notation of a number or UUID."""
    return "/".join(map(_fold_segment, _PADDING.sub("", resource.lower()).split("/")))


def _fold_segment(segment: str) -> str:
    if _FOLDED.fullmatch(segment):
        return segment
    text = re.sub(r"(?<=\w)_(?=[0-9])", "", _UUID.sub(lambda uuid: uuid[1].replace("-", ""), segment))
    if _PREFIXED.fullmatch(text):
        return str(int(text, 0))
    if _DECIMAL.fullmatch(text):
        return f"{(Decimal(text) or Decimal(0)).normalize(Context(prec=len(text))):f}"
    return _LEADING_ZEROS.sub("", text)


def is_unusual(key: str) -> bool:
    """Whether this is an integer or UUID that a typed parameter would have spelled differently."""
    text = key.strip(" \t\n\v\f\r")
    digits = re.sub("[-{}]", "", text.lower().removeprefix("urn:").removeprefix("uuid:"))
    return not _USUAL.fullmatch(key) and bool(
        _INTEGER.fullmatch(text) or re.fullmatch("[0-9a-f]{32}", digits)
    )
