"""The limits reference, from constants and their doc comments."""

from collections.abc import Iterator

from . import rust
from .markdown import table

INTRODUCTION = """\
# Limits

These limits are fixed. Body size, connections, rate limits and timeouts are
[configurable](configuration.md#limits). Tenants [share](../operating/sizing.md) the cluster-wide limits."""

PROTOCOL = "crates/protocol/src"
# Each source is a file and the constants to list from it. Without names, all its constants are listed.
SECTIONS: dict[str, dict[str, list[str]]] = {
    "Requests": {
        f"{PROTOCOL}/json/node.rs": ["MAX_DEPTH"],
        f"{PROTOCOL}/scope.rs": ["MAX_RESOURCE_BYTES", "MAX_SEGMENTS", "MAX_SEGMENT_BYTES"],
        f"{PROTOCOL}/idempotency.rs": ["MAX_KEY_BYTES"],
        f"{PROTOCOL}/name.rs": ["MAX_LINE_BYTES"],
        f"{PROTOCOL}/jws.rs": ["MAX_TOKEN_BYTES"],
        f"{PROTOCOL}/body/lease.rs": ["MAX_WRITE_SET", "MAX_ACTIONS"],
        f"{PROTOCOL}/body/run.rs": ["MAX_LABELS"],
        f"{PROTOCOL}/body/operation.rs": ["MAX_STEPS"],
        f"{PROTOCOL}/body/policy.rs": ["MAX_RULES", "MAX_REGISTERED", "MAX_POINTERS"],
        f"{PROTOCOL}/body/audit.rs": ["MAX_CHANGED_FIELDS"],
        f"{PROTOCOL}/body/plan.rs": ["MAX_JOBS", "MAX_PLAN_ENTRIES"],
        "src/http/handlers/plan.rs": ["MAX_PLAN_BYTES", "MAX_PLANS"],
        "src/http/extract/body.rs": ["MAX_RENEWALS_BYTES"],
        "src/http/middleware/mod.rs": ["MAX_TARGET_BYTES", "MAX_REQUEST_ID"],
    },
    "Responses": {
        f"{PROTOCOL}/body/mod.rs": ["DEFAULT_PAGE", "MAX_PAGE"],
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
    scope = rust.constants(rust.read(f"{PROTOCOL}/body/*.rs")) | own
    for name in names or own:
        ends = (quantity(name, rust.integer(end, scope)) for end in own[name].split("..="))
        yield [rust.summary(source, f"const {name}"), " to ".join(ends), f"[`{name}`](../../{file})"]


def render() -> Iterator[str]:
    yield INTRODUCTION
    for title, sources in SECTIONS.items():
        yield f"## {title}"
        yield table(
            ["Limit", "Value", "Source"], (row for source in sources.items() for row in rows(*source))
        )
