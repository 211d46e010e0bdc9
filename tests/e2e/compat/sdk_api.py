"""Finds breaking changes between two versions of an SDK, with griffe and API Extractor."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import griffe

from harness import REPOSITORY

NODE_MODULES = REPOSITORY / "sdk/typescript/node_modules"
DECLARATION = re.compile(r"(?:class|interface|type|function|const|enum|namespace) ([\w$]+)")
OPTIONAL_MEMBER = re.compile(r"(readonly )?[\w$]+\?")


def python_changes(old: Path, new: Path) -> list[str]:
    """Compare two directories that contain the package `ringfence`."""
    packages = [
        griffe.load("ringfence", search_paths=[path], allow_inspection=False, resolve_aliases=True)
        for path in (old, new)
    ]
    breakages = griffe.find_breaking_changes(*packages)
    return [f"{each.obj.path}: {each.kind.value}" for each in breakages if not _is_moved_base(each)]


def _is_moved_base(breakage: griffe.Breakage) -> bool:
    """A base class in a private module can move to another. griffe still compares the inherited members."""
    if breakage.kind is not griffe.BreakageKind.CLASS_REMOVED_BASE:
        return False
    assert isinstance(breakage.obj, griffe.Class)
    names = {str(base) for base in breakage.obj.bases}
    return all("._" in base.canonical_path and str(base) in names for base in breakage.old_value)


def typescript_changes(old: Path, new: Path, scratch: Path) -> list[str]:
    """Compare two built packages."""
    # API Extractor takes several seconds for each.
    if _typescript_inputs(old) == _typescript_inputs(new):
        return []
    return _changed_lines(_typescript_api(old, scratch / "old"), _typescript_api(new, scratch / "new"))


def _typescript_inputs(package: Path) -> object:
    files = {file.relative_to(package): file.read_bytes() for file in package.glob("dist/**/*.d.ts")}
    return json.loads((package / "package.json").read_text())["exports"], files


def _typescript_api(package: Path, scratch: Path) -> dict[str, set[str]]:
    """Return the lines of each declaration that the entry points of a built package export or refer to."""
    shutil.copytree(package / "dist", scratch / "dist")
    shutil.copy(package / "package.json", scratch)
    (scratch / "node_modules").symlink_to(NODE_MODULES)
    exports = json.loads((package / "package.json").read_text())["exports"]
    entries = {name[2:] or "index": file for name, file in exports.items() if file.endswith(".js")}
    imports = "".join(f'import * as {name}_entry from "{file}";\n' for name, file in entries.items())
    (scratch / "api.d.ts").write_text(
        f"{imports}export {{ {', '.join(f'{name}_entry' for name in entries)} }};"
    )
    options = {
        "target": "ES2023",
        "lib": ["ESNext"],
        "module": "NodeNext",
        "types": ["node"],
        "skipLibCheck": True,
    }
    config = {
        "projectFolder": ".",
        "mainEntryPointFilePath": "api.d.ts",
        "compiler": {"overrideTsconfig": {"compilerOptions": options, "files": ["api.d.ts"]}},
        "apiReport": {"enabled": True, "reportFolder": ".", "includeForgottenExports": True},
        "docModel": {"enabled": False},
        "dtsRollup": {"enabled": False},
        "newlineKind": "lf",
    }
    (scratch / "api-extractor.json").write_text(json.dumps(config))
    command = [str(NODE_MODULES / ".bin/api-extractor"), "run", "--local"]
    result = subprocess.run(command, cwd=scratch, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return _declarations((scratch / "ringfence.api.md").read_text().split("```")[1])


def _changed_lines(old: dict[str, set[str]], new: dict[str, set[str]]) -> list[str]:
    """List removed or changed lines, and new required members of types that a caller may have to supply."""
    changes = []
    for name, lines in old.items():
        current = new.get(name, set())
        changes += [f"{name}: removed or changed: {line}" for line in sorted(lines - current)]
        if any(re.search(rf"\b(interface|type) {re.escape(name)}\b", line) for line in lines):
            added = (line for line in sorted(current - lines) if not OPTIONAL_MEMBER.match(line))
            changes += [f"{name}: now required: {line}" for line in added]
    return changes


def _declarations(report: str) -> dict[str, set[str]]:
    declarations: dict[str, set[str]] = {}
    lines: set[str] = set()
    for line in report.splitlines():
        text = line.strip().removesuffix(",")
        if not text or text.startswith(("//", "import ")):
            continue
        if line == line.lstrip() and (match := DECLARATION.search(line)):
            lines = declarations.setdefault(match[1], set())
        lines.add(text)
    return declarations
