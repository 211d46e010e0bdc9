"""The limits reference, from constants and their doc comments."""

from collections.abc import Iterator

from . import rust
from .markdown import table

INTRODUCTION = """\
# Limits

These limits are fixed. Body size, connections, rate limits and timeouts are
[configurable](configuration.md#limits). Some of the cluster-wide limits are
[shared between tenants](#how-tenants-share-a-limit)."""

SHARING = """\
## How tenants share a limit

All tenants draw on the same limits for leases, write set entries, waiters, idempotency keys and the
memory for operations. So that one tenant cannot lock out the others, each may use at most 75% of
what the other tenants leave free.

For example, the cluster holds 2,000,000 leases. A tenant that is alone can take 1,500,000 of them.
That leaves 500,000, of which a second tenant can take 375,000. A tenant that has reached its share gets
`422 limit_exceeded` or `503 overloaded`. Break-glass requests are exempt from the shares of leases and
keys, so an admin can still take over a resource."""

PROTOCOL = "crates/protocol/src"
# Each source is a file and the constants to list from it. Without names, all its constants are listed.
SECTIONS: dict[str, dict[str, list[str]]] = {
    "Requests": {
        f"{PROTOCOL}/json/node.rs": ["MAX_DEPTH"],
        f"{PROTOCOL}/scope.rs": ["MAX_RESOURCE_BYTES", "MAX_SEGMENTS", "MAX_SEGMENT_BYTES"],
        f"{PROTOCOL}/idempotency.rs": ["MAX_KEY_BYTES"],
        f"{PROTOCOL}/name.rs": ["MAX_LINE_BYTES"],
        f"{PROTOCOL}/jws.rs": ["MAX_TOKEN_BYTES"],
        f"{PROTOCOL}/api/lease.rs": ["MAX_WRITE_SET", "MAX_POOL", "MAX_ACTIONS"],
        f"{PROTOCOL}/api/poll.rs": ["MAX_POLLED_LEASES"],
        f"{PROTOCOL}/api/run.rs": ["MAX_LABELS"],
        f"{PROTOCOL}/api/policy.rs": ["MAX_RULES", "MAX_REGISTERED", "MAX_POINTERS"],
        f"{PROTOCOL}/api/audit.rs": ["MAX_CHANGED_FIELDS"],
        f"{PROTOCOL}/api/plan.rs": ["MAX_JOBS", "MAX_PLAN_ENTRIES"],
        "src/http/handlers/plan.rs": ["MAX_PLAN_BYTES", "MAX_PLANS"],
        "src/http/extract/body.rs": ["MAX_RENEWALS_BYTES"],
        "src/http/middleware/mod.rs": ["MAX_TARGET_BYTES", "MAX_REQUEST_ID"],
    },
    "Responses": {
        f"{PROTOCOL}/api/mod.rs": ["DEFAULT_PAGE", "MAX_PAGE"],
        "src/http/response/large.rs": ["MAX_PAGE_BYTES"],
        "crates/core/src/outcome/mod.rs": ["MAX_CONFLICTS"],
        f"{PROTOCOL}/sse.rs": ["MAX_MESSAGE_BYTES"],
    },
    "Input files": {"crates/input/src/file.rs": []},
    "Replicated state": {"crates/core/src/limits.rs": []},
}


def quantity(name: str, value: int) -> str:
    if name.endswith("_BYTES"):
        for unit, size in [("MiB", 1 << 20), ("KiB", 1 << 10)]:
            if value % size == 0:
                return f"{value // size} {unit}"
    return f"{value:,}"


def rows(file: str, names: list[str]) -> Iterator[list[str]]:
    source = rust.read(file)
    own = rust.constants(source)
    # A constant that only repeats the protocol's of the same name must not hide its value.
    defined = {name: value for name, value in own.items() if not value.endswith(f"::{name}")}
    scope = rust.constants(rust.read(f"{PROTOCOL}/api/*.rs")) | defined
    for name in names or own:
        summary = rust.summary(source, f"const {name}")
        ends = (quantity(name, rust.integer(end, scope)) for end in own[name].split("..="))
        yield [summary, " to ".join(ends), f"[`{name}`](../../{file})"]


def render() -> Iterator[str]:
    yield INTRODUCTION
    for title, sources in SECTIONS.items():
        yield f"## {title}"
        yield table(
            ["Limit", "Value", "Source"], (row for source in sources.items() for row in rows(*source))
        )
    yield SHARING
