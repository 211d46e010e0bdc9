"""Finds the SDK guides and their programs, which are in the page or in `examples/guides/PAGE`."""

import re
from dataclasses import dataclass
from pathlib import Path

from harness import REPOSITORY

EXAMPLES = REPOSITORY / "examples/guides"
SUFFIXES = {"python": (".py",), "ts": (".ts", ".mts", ".cts"), "js": (".js", ".mjs", ".cjs")}
# Other names that Markdown renderers accept for these languages. They must not hide a program.
ALIASES = {"py", "python3", "pycon", "typescript", "tsx", "mts", "javascript", "jsx", "mjs", "cjs", "node"}
FENCE_OR_HEADING = re.compile(
    r"(?ms)^#+ [^\n]*"
    r"|^(?P<indent> *)(?P<fence>`{3,}|~{3,}) *(?P<language>\w*)[^\n]*\n(?P<code>.*?)^ *(?P=fence) *$"
)


@dataclass(frozen=True)
class Program:
    """A fenced block whose first line is a comment with its file name, or an example file.

    It starts at `line` of `source`. A block's `outputs` are the `text` blocks before the next program or
    heading. A file shows its output in a final comment, after the line `Output:`.
    """

    page: Path
    source: Path
    line: int
    name: str
    code: str
    outputs: list[str]

    @property
    def is_python(self) -> bool:
        return self.name.endswith(".py")

    def imports(self, other: "Program") -> bool:
        """Return whether this program imports another one of its guide."""
        stem = Path(other.name).stem
        pattern = rf"(?m)^ *(from|import) {stem}\b" if other.is_python else rf"""["']\./{stem}\.\w+["']"""
        return self.is_python == other.is_python and bool(re.search(pattern, self.code))


def pages() -> list[Path]:
    """Return the guides that have examples, or a Python, TypeScript or JavaScript block."""
    return [
        page
        for page in sorted((REPOSITORY / "docs/guides").rglob("*.md"))
        if (EXAMPLES / page.stem).is_dir()
        or any(
            (found["language"] or "").lower() in {*SUFFIXES, *ALIASES}
            for found in FENCE_OR_HEADING.finditer(page.read_text(encoding="utf-8"))
        )
    ]


def module_name(page: Path) -> str:
    """Return the name of the test module that runs a guide's programs."""
    return f"test_{page.stem.replace('-', '_')}"


def programs(page: Path) -> dict[str, Program]:
    """Return a guide's programs by file name."""
    return examples(page) | printed(page)


def examples(page: Path) -> dict[str, Program]:
    """Return the programs in a guide's directory of examples."""
    found = {}
    for file in sorted(filter(Path.is_file, (EXAMPLES / page.stem).glob("*"))):
        code, *comments = re.split(r"(?m)^(?:#|//) Output:\n", file.read_text(encoding="utf-8"))
        outputs = [re.sub(r"(?m)^(?:#|//) ", "", comment) for comment in comments]
        found[file.name] = Program(page, file, 1, file.name, code, outputs)
    return found


def printed(page: Path) -> dict[str, Program]:
    """Return the programs in a guide's fenced blocks."""
    text = page.read_text(encoding="utf-8")
    found: dict[str, Program] = {}
    outputs: list[str] = []
    for block in FENCE_OR_HEADING.finditer(text):
        if not block["fence"]:
            outputs = []
            continue
        language, line = block["language"].lower(), text.count("\n", 0, block.start("code")) + 1
        code = re.sub(f"(?m)^{block['indent']}", "", block["code"])
        place = f"{page.name}:{line}"
        assert language, f"{place}: the block has no language; use `text` for output"
        assert language not in ALIASES, f"{place}: use one of {', '.join(SUFFIXES)} instead of {language}"
        if language == "text":
            outputs.append(code)
        elif language in SUFFIXES:
            comment = re.match(r"(?:#|//) ([\w.-]+)\n", code)
            assert comment and comment[1].endswith(SUFFIXES[language]), (
                f"{place}: start with a comment that names its file, such as app{SUFFIXES[language][0]}"
            )
            assert comment[1] not in found, f"{place}: another block is already named {comment[1]}"
            outputs = []
            found[comment[1]] = Program(page, page, line, comment[1], code, outputs)
    return found


def shows(expected: str, output: str) -> bool:
    """Return whether `output` is the text that a guide shows, in which `…` stands for part of a line."""
    return bool(re.fullmatch("[^\n]+".join(map(re.escape, expected.split("…"))), output))
