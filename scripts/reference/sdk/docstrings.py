"""Converts Google-style docstrings to Markdown."""

from collections.abc import Iterator

import griffe

from ..markdown import table


def sections(docstring: griffe.Docstring | None) -> list[griffe.DocstringSection]:
    if not docstring:
        return []
    return griffe.parse_google(
        docstring, warnings=False, returns_multiple_items=False, returns_named_value=False
    )


def attributes(docstring: griffe.Docstring | None) -> dict[str, str]:
    """Return the descriptions under `Attributes:` by name."""
    found = (each for each in sections(docstring) if isinstance(each, griffe.DocstringSectionAttributes))
    return {entry.name: entry.description for section in found for entry in section.value}


def markdown(docstring: griffe.Docstring | None) -> str:
    """Return all sections but `Attributes:`."""
    return "\n\n".join(block for section in sections(docstring) for block in _blocks(section))


def _blocks(section: griffe.DocstringSection) -> Iterator[str]:
    match section:
        case griffe.DocstringSectionText():
            yield section.value
        case griffe.DocstringSectionParameters() | griffe.DocstringSectionOtherParameters():
            rows = ([f"`{entry.name}`", _line(entry.description)] for entry in section.value)
            yield table(["Parameter", "Description"], rows)
        case griffe.DocstringSectionRaises():
            rows = ([f"`{entry.annotation}`", _line(entry.description)] for entry in section.value)
            yield table(["Raises", "When"], rows)
        case griffe.DocstringSectionReturns() | griffe.DocstringSectionYields():
            label = section.kind.value.capitalize()
            yield from (f"**{label}:** {_line(entry.description)}" for entry in section.value)
        case griffe.DocstringSectionExamples():
            for kind, text in section.value:
                yield text if kind is griffe.DocstringSectionKind.text else f"```pycon\n{text}\n```"
        case griffe.DocstringSectionAdmonition():
            yield from (f"**{section.title}:**", section.value.description)
        case griffe.DocstringSectionAttributes():
            pass
        case _:
            raise ValueError(f"cannot render the docstring section {section.kind.value}")


def _line(text: str) -> str:
    return " ".join(text.split())
