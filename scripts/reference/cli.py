"""The CLI reference, from the `--help` of every command."""

import re
from collections.abc import Iterator

from harness import Binaries

from .markdown import table


def subcommands(text: str) -> list[tuple[str, str]]:
    lines = text.partition("\nCommands:\n")[2].partition("\n\n")[0].splitlines()
    pairs = (line.split(maxsplit=1) for line in lines)
    return [(name, summary) for name, summary in pairs if name != "help"]


def help_texts(binaries: Binaries, *command: str) -> Iterator[tuple[str, str]]:
    text = re.sub(r"(?m) +$", "", binaries.cli(*command, "--help").stdout)
    yield " ".join(["ringfence", *command]), text
    for name, _ in subcommands(text):
        yield from help_texts(binaries, *command, name)


def sections(text: str) -> list[str]:
    """Split help at its unindented paragraphs, and omit the `--help` option."""
    text = re.sub(r"  -h, --help\s+Print help.*", "", text)
    parts = (re.sub(r"\n\n+", "\n", part).strip() for part in re.split(r"\n\n(?=\S)", text))
    return [part for part in parts if part != "Options:"]


def render(binaries: Binaries) -> Iterator[str]:
    (_, root), *commands = help_texts(binaries)
    common = [section for section in sections(root) if not section.startswith("Commands:")]
    yield "# CLI"
    yield "See [Input rules](input.md) for the syntax of scopes, durations and files."
    yield table(
        ["Command", "Purpose"],
        ((f"[`{name}`](#ringfence-{name})", summary) for name, summary in subcommands(root)),
    )
    yield "## Global options"
    yield "```text\n" + "\n\n".join(common) + "\n```"
    for command, text in commands:
        yield f"{'#' * len(command.split())} {command}"
        yield "```text\n" + "\n\n".join(part for part in sections(text) if part not in common) + "\n```"
