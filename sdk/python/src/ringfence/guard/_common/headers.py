"""Parsers for the idempotency key, the preview flag and the version preconditions."""

import re
from collections.abc import Mapping
from dataclasses import dataclass

from .rejection import Rejection

_KEY = re.compile(r'"((?:[ !#-\[\]-~]|\\["\\]){1,255})"|([A-Za-z0-9._:-]{1,255})')
_TAG = r'(W/)?"([!#-~\x80-\xff]*)"'
_TAG_LIST = re.compile(rf"[ \t,]*{_TAG}([ \t]*,[ \t,]*{_TAG})*[ \t,]*")
_VERSION = re.compile(r"[1-9][0-9]{0,18}")
_MAX_VERSION = 2**63 - 1


@dataclass(frozen=True)
class Expected:
    """The versions that a write may replace. `etag` is the header as sent, or `None` for a creation."""

    etag: str | None
    versions: tuple[int, ...] = ()

    def __str__(self) -> str:
        return self.etag or "If-None-Match: *"

    def check(self, current: int | None) -> None:
        if current in self.versions or (current is None and self.etag is None):
            return
        state = "does not exist" if current is None else f'is at version "{current}"'
        advice = "read it again, and check whether your change is still needed"
        if self.etag and not self.versions:
            advice = (
                "a weak or rewritten ETag never matches; "
                "send the value of the `Ringfence-Version` response header in `Ringfence-If-Version`"
            )
        raise Rejection(
            "stale_version",
            f"the resource {state}, but the request expected {self.etag or 'it to be absent'}: {advice}",
            expected_etag=self.etag,
            current_etag=None if current is None else f'"{current}"',
        )


def is_preview(headers: Mapping[str, str]) -> bool:
    value = headers.get("ringfence-preview", "false")
    # A misspelled preview must not become a write.
    if value not in ("true", "false"):
        raise Rejection("invalid_precondition", "`Ringfence-Preview` must be `true` or `false`")
    return value == "true"


def idempotency_key(headers: Mapping[str, str], preview: bool) -> str:
    value = headers.get("idempotency-key", "ringfence-preview" if preview else None)
    if value is None:
        detail = "`Idempotency-Key` is missing; generate one key per operation and reuse it on retries"
        raise Rejection("idempotency_key_missing", detail)
    if not (key := _KEY.fullmatch(value)):
        detail = "`Idempotency-Key` must be one quoted string of 1 to 255 printable ASCII characters"
        raise Rejection("idempotency_key_invalid", detail)
    return key[2] or re.sub(r"\\(.)", r"\1", key[1])


def reject_preconditions(headers: Mapping[str, str], reason: str) -> None:
    for name in ("If-Match", "If-None-Match", "Ringfence-If-Version"):
        if name.lower() in headers:
            raise Rejection("invalid_precondition", f"{reason}; remove `{name}`")


def move_if_match(environ: dict[str, str]) -> None:
    """Rename the header in a WSGI environment to one that means the same, but only to the guard."""
    environ["HTTP_RINGFENCE_IF_VERSION"] = environ.pop("HTTP_IF_MATCH")


def expected_version(headers: Mapping[str, str]) -> Expected | None:
    """Return `None` unless the request names a version or requires the resource to be absent."""
    wanted, excluded = headers.get("if-match"), headers.get("if-none-match")
    if (version := headers.get("ringfence-if-version")) is not None:
        wanted = f'"{version}"' if version.isdecimal() else version
    for value in (wanted, excluded):
        if value is not None and value != "*" and not _TAG_LIST.fullmatch(value):
            raise Rejection("invalid_precondition", 'a precondition must be `*` or quoted ETags such as "41"')
    if wanted == "*":
        return None
    if excluded == "*":
        return Expected(wanted)
    if wanted is None:
        return None
    ruled_out = {tag for _, tag in re.findall(_TAG, excluded or "")}
    tags = (tag for weak, tag in re.findall(_TAG, wanted) if not weak and tag not in ruled_out)
    versions = (int(tag) for tag in tags if _VERSION.fullmatch(tag))
    return Expected(wanted, tuple(number for number in versions if number <= _MAX_VERSION))
