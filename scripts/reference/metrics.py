"""The metrics reference, from the source, because a node exports a metric only after its first use."""

import json
import re
from collections.abc import Iterator

from . import rust
from .markdown import code_list, table

INTRODUCTION = """\
# Metrics

Every node and gateway serves `/metrics` in the Prometheus text format. Most counters appear only after their
first increment. For alerts and how to respond to them, see [Monitoring](../operating/monitoring.md).
The Rust guard reports to
[its application's recorder](../guides/guard-production.md#metrics-of-a-rust-service)."""

SOURCES = {
    "Node": ["src/**/*.rs", "crates/process/src/*.rs"],
    "Gateway": ["crates/gateway/src/**/*.rs", "crates/process/src/*.rs"],
    "Rust guard": ["crates/guard/src/telemetry/*.rs"],
}


def with_literal_names(source: str) -> str:
    """Substitute the constants that name a metric."""
    for constant, literal in re.findall(r'const (\w+): &str = ("ringfence_\w+");', source):
        source = re.sub(rf"\b{constant}\b", literal, source)
    return source


def row(source: str, name: str) -> list[str]:
    kind = rust.capture(rf'describe_(\w+)!\(\s*"{name}"', source)
    literal = rust.capture(rf'describe_{kind}!\(\s*"{name}",\s*("[^"]+"),?\s*\)', source)
    # A pattern that starts with a literal is searched much faster than one that starts with `\b`.
    arguments = "".join(re.findall(rf'{kind}(?<!\w{kind})!\(\s*"{name}"((?:[^()]|\([^()]*\))*)', source))
    labels = sorted(set(re.findall(r'"(\w+)" =>', arguments)))
    return [f"`{name}`", kind, code_list(labels), json.loads(re.sub(r"\\\n\s*", "", literal))]


def render() -> Iterator[str]:
    yield INTRODUCTION
    for title, patterns in SOURCES.items():
        source = "".join(with_literal_names(rust.read(pattern)) for pattern in patterns)
        names = sorted(set(re.findall(r'(?:counter|gauge|histogram)!\(\s*"(ringfence_\w+)"', source)))
        yield f"## {title}"
        yield table(["Metric", "Type", "Labels", "Description"], (row(source, name) for name in names))
