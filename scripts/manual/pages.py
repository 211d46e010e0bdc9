"""Copies the pages and all that they link to, because the repository has no public URL to link to instead.

What lies outside docs/ goes below /repository: Markdown as a page, a directory as a list of its files, and
source as plain text. Only files that Git tracks are taken from there, so that no local secret is published.
"""

import os
import re
import subprocess
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

# Code is matched first, so that its content is not taken for a link.
CODE_OR_LINK = re.compile(r"(?ms)(`+).+?\1|(?P<start>\]\(|^\[[^\]\n]+\]: +)(?P<url>[^\s)]+)")
BINARY = {".gif", ".gz", ".jpg", ".png", ".svg", ".xz"}


class ManualError(Exception):
    """The pages cannot be built."""


def write(file: Path, content: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)


def tracked_files(repository: Path) -> list[Path]:
    result = subprocess.run(["git", "ls-files", "-z"], cwd=repository, capture_output=True, text=True)
    if result.returncode:
        raise ManualError(f"the site is built from a Git clone: {result.stderr}")
    return [file for name in result.stdout.split("\0") if (file := repository / name).is_file()]


class Pages:
    def __init__(self, repository: Path, output: Path) -> None:
        self._repository, self._docs, self._output = repository, repository / "docs", output
        self.manual = sorted(self._docs.rglob("*.md"))
        self.problems: list[str] = []
        self._queue = list(self.manual)
        # Each tracked file and directory, with the files at or below it.
        self._tracked: dict[Path, list[Path]] = {}
        for file in tracked_files(repository):
            for path in (file, *file.parents[: len(file.parts) - len(repository.parts)]):
                self._tracked.setdefault(path, []).append(file)

    def place(self, source: Path) -> Path:
        """Return the path of a file or directory in the site."""
        if source.is_relative_to(self._docs):
            path = source.relative_to(self._docs)
        else:
            # Rspress and many web servers skip names that start with a dot.
            path = Path(f"repository/{source.relative_to(self._repository)}".replace("/.", "/dot-"))
        if source.is_dir():
            return path / "files.md"
        if source.name == "README.md":
            return path.with_name("index.md")
        return path if path.suffix in {".md", *BINARY} else Path(f"{path}.txt")

    def copy(self) -> None:
        """Rspress publishes `public` unchanged, so a page there is the Markdown that llms.txt links to."""
        for source in self._queue:
            place = self.place(source)
            if place.suffix == ".md":
                content = self._page(source).encode()
                write(self._output / place, content)
            else:
                content = source.read_bytes()
            write(self._output / "public" / place, content)

    def _page(self, source: Path) -> str:
        text = self._listing(source) if source.is_dir() else source.read_text(encoding="utf-8-sig")
        return CODE_OR_LINK.sub(
            lambda it: it["start"] + self._follow(source, it["url"]) if it["url"] else it[0], text
        )

    def _listing(self, directory: Path) -> str:
        names = (str(file.relative_to(directory)) for file in self._tracked.get(directory, []))
        items = "".join(f"- [`{name}`]({quote(name)})\n" for name in names)
        return f"---\nsearch: false\n---\n\n# `{directory.relative_to(self._repository)}/`\n\n{items}"

    def _follow(self, page: Path, link: str) -> str:
        """Queue the target of a link, and return the link to its copy."""
        url = urlsplit(link)
        if url.scheme or not url.path:
            return link
        target = Path(os.path.normpath((page if page.is_dir() else page.parent) / unquote(url.path)))
        if target not in self._tracked and not (target.is_relative_to(self._docs) and target.exists()):
            problem = "Git does not track" if target.exists() else "does not exist"
            self.problems.append(f"{page.relative_to(self._repository)} links to {link}, which {problem}")
            return link
        if target not in self._queue:
            self._queue.append(target)
        place = self.place(target)
        path = os.path.relpath(place, self.place(page).parent) if place.suffix == ".md" else f"/{place}"
        return quote(path) + (f"#{url.fragment}" if url.fragment else "")
