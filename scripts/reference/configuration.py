"""The configuration reference, from doc comments. Numeric defaults must agree with the code."""

import re
from collections.abc import Iterator

from . import rust
from .markdown import table

INTRODUCTION = """\
# Configuration

`ringfence serve --config FILE` reads TOML and rejects unknown keys. Relative paths are relative to the file.
Each key has an environment variable: `RINGFENCE_RAFT_ELECTION_MS` sets `election_ms` in `[raft]`.
The entries of `[[oidc.groups]]` and `[[webhooks]]` belong in the file.
[Flags](cli.md#ringfence-serve) override variables, which override the file. For an example, see
[Deploy](../operating/deploy.md). The gateway has [its own file](gateway-configuration.md)."""

HEADER = ["Key", "Type", "Default", "Description"]
TYPES = {
    **dict.fromkeys(["u8", "u16", "u32", "u64", "usize"], "integer"),
    "bool": "boolean",
    **dict.fromkeys(["String", "Name", "Tenant", "WebhookFormat"], "string"),
    "PathBuf": "path",
    "SocketAddr": "address",
    **dict.fromkeys(["Vec<String>", "Vec<Role>", "Vec<Tenant>", "Vec<WebhookEvent>"], "list of strings"),
    "Vec<PathBuf>": "list of paths",
}


def numeric_default(source: str, struct: str, key: str) -> int:
    if re.search(rf"#\[serde\(default\)\]\s+pub {key}:", source):
        return 0
    expression = rust.default_field(source, struct, key)
    if delegated := re.fullmatch(r"(?:millis\()?limits\.(\w+)\)?", expression):
        expression = rust.default_field(source, "Limits", delegated[1])
    elif expression == "Retention::default().days()":
        source, expression = rust.read("crates/core/src/operation/command/retention.rs"), "DEFAULT_DAYS"
    return rust.integer(expression, rust.constants(source))


def row(source: str, struct: str, key: str, rust_type: str, summary: str) -> list[str]:
    description, _, default = summary.partition(" Default: ")
    if not default and "required" not in description.lower():
        raise ValueError(f"{struct}.{key} has no documented default; add `Default: ...` or `Required.`")
    if default and TYPES.get(rust_type) == "integer":
        actual = f"{numeric_default(source, struct, key):,}"
        if rust.capture(r"^([\d,]+)", default) != actual:
            raise ValueError(f"{struct}.{key} defaults to {actual}, but its doc comment says {default}")
    kind = TYPES[re.sub(r"^Option<(.+)>$", r"\1", rust_type)]
    return [f"`{key}`", kind, default.removesuffix(".") or "none", description]


def section_struct(rust_type: str) -> str | None:
    """Return the struct of a field that is a table, an optional table or an array of tables."""
    match = re.fullmatch(r"(?:Option<|Vec<)?(\w+Config)>?", rust_type)
    return match[1] if match else None


def keys_and_sections(source: str, struct: str) -> Iterator[str]:
    """Yield the table of a struct's own keys, then a section for each nested table."""
    fields = list(rust.members(source, struct))
    yield table(HEADER, (row(source, struct, *field) for field in fields if not section_struct(field[1])))
    for _, rust_type, _ in fields:
        if nested := section_struct(rust_type):
            title, summary = rust.summary(source, f"struct {nested}").split(": ", 1)
            yield f"## {title}"
            yield summary[0].upper() + summary[1:]
            yield from keys_and_sections(source, nested)


def render() -> Iterator[str]:
    yield INTRODUCTION
    yield "## Top level"
    yield from keys_and_sections(
        rust.read("crates/config/src/*.rs") + rust.read("crates/connect/src/proxy.rs"), "Config"
    )
