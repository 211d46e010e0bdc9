"""The reference of `gateway.toml`, from doc comments. Every table must have a section."""

import re
from collections.abc import Iterator

from . import configuration, rust
from .markdown import code_list, table

INTRODUCTION = """\
# Gateway configuration

`ringfence gateway --config FILE` reads TOML and rejects unknown keys. Paths are relative to the file.
[`ringfence gateway check`](cli.md#ringfence-gateway-check) validates it. For examples, and for what the
gateway does with a request, see the [gateway reference](gateway.md), the [presets](presets.md) and the
[MCP reference](mcp.md)."""

# The heading of each type that has a section, and its place in the file.
SECTIONS = {
    "Config": ("Top level", "before the first table"),
    "Tls": ("TLS", "in `[tls]`"),
    "Limits": ("Limits", "in `[limits]`"),
    "ProxyConfig": ("Proxy", "in `[proxy]`"),
    "Upstream": ("Upstreams", "in `[upstreams.NAME]`"),
    "Auth": ("Authentication", "in the `auth` of an upstream, whose `type` selects the scheme"),
    "Route": ("Routes", "in `[[upstreams.NAME.routes]]`"),
    "Parameter": ("Parameter types", "in the `params` of a route or a command"),
    "Versioning": ("Version", "in the `version` of an upstream, a route or a tool"),
    "Idempotency": ("Idempotency", "in the `idempotency` of an upstream or a route"),
    "Statuses": ("Status", "in the `status` of a route, as in `status.succeeded = [303]`"),
    "BodyTest": ("Body tests", "in each entry of `status.body`"),
    "Lookup": ("Lookup", "in the `lookup` of a route"),
    "Also": ("Also", "in each entry of the `also` of a route or a tool"),
    "Command": ("SSH commands", "in `[upstreams.NAME.commands.COMMAND]`"),
    "FreeForm": ("Free-form SSH", "in `[upstreams.NAME.free_form]`"),
    "Mcp": ("MCP servers", "in `[upstreams.NAME.mcp]`"),
    "Tool": ("MCP tools", "in `[upstreams.NAME.tools.TOOL]`"),
}
TYPES = {
    **configuration.TYPES,
    **dict.fromkeys(["Action", "AttemptOutcome"], "string"),
    "Vec<Action>": "list of strings",
    "Vec<u16>": "list of integers",
    "BTreeMap<String, String>": "table of strings",
    "BTreeMap<String, PathBuf>": "table of paths",
    "Value": "any",
}
IMPORTED = {
    "struct ProxyConfig": "crates/connect/src/proxy.rs",
    "enum ReadAccess": "crates/protocol/src/**/*.rs",
}
UNITS = {"": 1, "MiB": 1 << 20, "GiB": 1 << 30}


def read() -> str:
    """Return the source of the keys, with the items that it uses from elsewhere."""
    parts = [rust.read("crates/gateway/src/config/*.rs")]
    for item, files in IMPORTED.items():
        parts.append(f"{item} {{\n{rust.body(rust.read(files), item.split()[1])}}}\n")
    registry = rust.capture(r"\$consumer! \{([^}]+),", rust.read("crates/gateway/src/protocols/mod.rs"))
    parts.append("enum Preset {\n" + re.sub(r" +\w+::", "    ", registry) + ",\n}\n")
    parts.append(rust.capture(r"const MAX_MESSAGE_BYTES:.*\n", rust.read("crates/syntax/src/mcp/mod.rs")))
    return "".join(parts)


def snake_case(variant: str) -> str:
    return re.sub(r"\B(?=[A-Z])", "_", variant).lower()


def type_and_default(source: str, rust_type: str) -> tuple[str, str]:
    """Return the name of a type in the manual, and the value of a missing key of that type."""
    inner = re.sub(r"^Option<(.+)>$", r"\1", re.sub(r"\w+::", "", rust_type))
    if inner in TYPES:
        return TYPES[inner], "`false`" if rust_type == "bool" else "none"
    if (item := re.findall(r"\w+", inner)[-1]) in SECTIONS:
        kind = "list of tables" if inner.startswith("Vec<") else "table"
        return f"[{kind}](#{SECTIONS[item][0].lower().replace(' ', '-')})", "none"
    body = rust.body(source, item)
    if not (variants := re.findall(r"(?m)^    (\w+),$", body)):
        raise ValueError(f"the table {item} has no section; add it to SECTIONS")
    default = re.findall(r"#\[default\]\s+(\w+)", body) if inner == rust_type else []
    return code_list(map(snake_case, variants)), code_list(map(snake_case, default)) or "none"


def check_numbers(source: str, key: str, default: str) -> None:
    """Require each number of a documented default to appear in a function that uses the key."""
    functions = re.findall(r"(?ms)^    (?:pub\S* )?fn .*?^    \}", source)
    code = "".join(function for function in functions if re.search(rf"\b{key}\b", function))
    for name, expression in re.findall(r"const (\w+): u\w+ = ([^;]+);", source):
        code = re.sub(rf"\b{name}\b", expression, code)
    actual = {rust.integer(number, {}) for number in re.findall(r"\b\d[\d_]*(?: << \d+)?", code)}
    for digits, unit in re.findall(r"(\d[\d,]*)(?: ([MG]iB))?", default):
        if int(digits.replace(",", "")) * UNITS[unit] not in actual:
            raise ValueError(f"the doc comment of {key} has the default {default}, but the code does not")


def row(source: str, key: str, rust_type: str, summary: str) -> list[str]:
    description, _, default = summary.partition(" Default: ")
    kind, implied = type_and_default(source, rust_type)
    if description.endswith(" Required."):
        description, default = description.removesuffix(" Required."), "required"
    if kind == "integer":
        check_numbers(source, key, default)
    return [f"`{key}`", kind, default.removesuffix(".") or implied, description]


def keys(source: str, struct: str) -> str:
    return table(configuration.HEADER, (row(source, *field) for field in rust.members(source, struct)))


def section(source: str, name: str) -> Iterator[str]:
    if name == "Auth":
        for variant, struct, summary in rust.members(source, name):
            yield from (f'### `type = "{snake_case(variant)}"`', summary, keys(source, struct))
    elif name == "Parameter":
        types = rust.members(source, "ParameterType")
        yield table(["Type", "Accepts"], ((f"`{snake_case(each)}`", summary) for each, _, summary in types))
    else:
        yield keys(source, name)


def render() -> Iterator[str]:
    source = read()
    yield INTRODUCTION
    for name, (title, place) in SECTIONS.items():
        yield f"## {title}"
        yield f"These belong {place}."
        yield from section(source, name)
