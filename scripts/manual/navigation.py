"""The navigation, from docs/README.md: a heading for each role, over items such as `- **Group:** links`."""

import re

# The labels and paths of the pages, by role and group.
Sections = dict[str, dict[str, list[tuple[str, str]]]]

SECTION = re.compile(r"(?m)^## (.+)\n((?:(?!## ).*\n?)*)")
GROUP = re.compile(r"(?m)^- \*\*(.+?):\*\*(.*(?:\n  .*)*)")
LINK = re.compile(r"\[([^\]]+)\]\(([^)]+)\)")


def read(index: str) -> Sections:
    return {
        role: {group: LINK.findall(links) for group, links in GROUP.findall(text)}
        for role, text in SECTION.findall(index)
    }


def paths(sections: Sections) -> list[str]:
    return [path for groups in sections.values() for links in groups.values() for _, path in links]


def sidebar(sections: Sections) -> list[object]:
    """Return the sidebar in the format of Rspress."""
    entries: list[object] = []
    for role, groups in sections.items():
        entries.append({"sectionHeaderText": role})
        for group, links in groups.items():
            items = [
                {"text": label, "link": re.sub(r"(index)?\.md", "", f"/{path}")} for label, path in links
            ]
            entries.append({"text": group, "items": items, "collapsed": True})
    return entries


def llms_text(index: str) -> str:
    """Return llms.txt, whose summary is the first paragraph of the index."""
    lines = ["# ringfence", "", "> " + " ".join(index.split("\n\n")[1].split())]
    for role, groups in read(index).items():
        lines += ["", f"## {role}", ""]
        lines += [f"- [{label}]({path}): {group}" for group, links in groups.items() for label, path in links]
    return "\n".join(lines) + "\n"
