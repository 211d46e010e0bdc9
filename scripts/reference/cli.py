"""The CLI reference, from the `--help` of every command."""

import re
from collections.abc import Iterator, Mapping

from harness import Binaries

from .markdown import table

# The root lists its commands under several headings, between the usage and the options.
COMMAND_LISTS = re.compile(r"(?ms)^Usage:.*?\n\n(?=[\w ]+:\n  [a-z])(.*?)^(?:Arguments|Options):")
GLOBAL_HEADINGS = ("Connection options:", "Output options:")


def command_lists(text: str) -> str:
    found = COMMAND_LISTS.search(text)
    return found[1] if found else ""


def subcommands(text: str) -> list[tuple[str, str]]:
    pairs = (line.split(maxsplit=1) for line in command_lists(text).splitlines() if line.startswith("  "))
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


def render(texts: Mapping[str, str]) -> Iterator[str]:
    (_, root), *commands = texts.items()
    common = sections(root.replace(command_lists(root), ""))
    yield "# CLI"
    yield "See [Input rules](input.md) for the syntax of scopes, durations and files."
    rows = []
    for group in sections(command_lists(root)):
        task, *lines = group.splitlines()
        for index, (name, summary) in enumerate(line.split(maxsplit=1) for line in lines):
            rows.append(("" if index else task.rstrip(":"), f"[`{name}`](#ringfence-{name})", summary))
    yield table(["Task", "Command", "Purpose"], rows)
    yield "## Global options"
    yield "Every command accepts these options. Its `--help` shows only those that it uses."
    yield "```text\n" + "\n\n".join(common) + "\n```"
    for command, text in commands:
        yield f"{'#' * len(command.split())} {command}"
        own = (part for part in sections(text) if not part.startswith(GLOBAL_HEADINGS))
        yield "```text\n" + "\n\n".join(own) + "\n```"
