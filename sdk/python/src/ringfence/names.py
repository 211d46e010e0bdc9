"""Conversion of arbitrary names to resource IDs. See docs/reference/resource-ids.md."""

import hashlib
import posixpath
import re
import unicodedata

_MAX_SEGMENTS = 16
_MAX_BYTES = 512
_MAX_SEGMENT_BYTES = 128
_HASH_DIGITS = 32
_SEGMENT = re.compile(r"(?!\.\.?$)[A-Za-z0-9._~:@+-]{1,128}")
_ESCAPED_BYTE = re.compile(rb"[^A-Za-z0-9._:@+-]")


def resource_id(name: str) -> str:
    """Escape a name, such as a file path. Convert a name only once, because `~` is itself escaped.

    Raises `ValueError` if the name is empty or too long.
    """
    trimmed = re.sub(r"^(\./)+", "", name).strip("/")
    if not trimmed:
        raise ValueError(f"the name {name!r} has no segments; use a name such as 'release/prod-eu'")
    escaped = "/".join(map(_escape, unicodedata.normalize("NFC", trimmed).split("/")))
    if not is_resource_id(escaped):
        raise ValueError(
            f"the ID for {name!r} exceeds {_MAX_SEGMENTS} segments or {_MAX_BYTES} bytes; use a shorter name"
        )
    return escaped


def scope(name: str) -> str:
    """Like `resource_id`, but keep a final `/**`.

    Raises `ValueError` for any other `*`, because a pattern such as `src/*.rs` would cover none of its files.
    """
    stem = name.removesuffix("/**")
    if "*" in stem:
        raise ValueError(
            f"{name!r} is a pattern, but only a final `/**` is a wildcard; {_subtree_advice(name)}, "
            "or `resource_id` if the `*` is part of the name"
        )
    return resource_id(stem) + name[len(stem) :]


def is_resource_id(text: str) -> bool:
    """Return whether `text` is a valid resource ID as it is."""
    segments = text.split("/")
    fits = len(text) <= _MAX_BYTES and len(segments) <= _MAX_SEGMENTS
    return fits and all(map(_SEGMENT.fullmatch, segments))


def _subtree_advice(pattern: str) -> str:
    parent = pattern.partition("*")[0].rpartition("/")[0]
    parent = parent if "://" in parent else posixpath.normpath(parent).strip("/")
    if parent in ("", "."):
        return "use the prefix of your resources, as in 'shop/**'"
    return f"use {f'{parent}/**'!r}, which covers it"


def _escape(segment: str) -> str:
    if not segment:
        return "~"
    if segment in (".", ".."):
        return "~2e" * len(segment)
    escaped = _ESCAPED_BYTE.sub(lambda match: b"~%02x" % ord(match[0]), segment.encode()).decode()
    if len(escaped) <= _MAX_SEGMENT_BYTES:
        return escaped
    suffix = "~~" + hashlib.sha256(escaped.encode()).hexdigest()[:_HASH_DIGITS]
    return escaped[: _MAX_SEGMENT_BYTES - len(suffix)] + suffix
