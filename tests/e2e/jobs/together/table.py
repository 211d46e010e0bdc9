"""Reads the tables of "What works where"."""

from harness import REPOSITORY


def read_table(heading: str) -> dict[tuple[str, str, str], str]:
    """Return the cells of the first table below a heading, by their target, writer and column."""
    page = (REPOSITORY / "docs/reference/what-works.md").read_text().replace("`", "")
    table = page[page.index("| Target | Writer |", page.index(f"# {heading}\n")) :].partition("\n\n")[0]
    (_, _, *columns), _, *rows = (line.strip("| ").split(" | ") for line in table.splitlines())
    return {
        (target, writer, column): text
        for target, writer, *texts in rows
        for column, text in zip(columns, texts, strict=True)
    }
