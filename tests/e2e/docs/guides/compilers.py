"""Runs mypy and the TypeScript compiler on programs from the guides."""

import json
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from harness import REPOSITORY
from harness.process import environment

from .programs import Program

SDK = REPOSITORY / "sdk/typescript"
COMPILER_OPTIONS = {
    "strict": True,
    "target": "ES2023",
    "lib": ["ES2023", "ESNext.Disposable"],
    "module": "NodeNext",
    "types": ["node"],
    "allowJs": True,
    "checkJs": True,
    "rewriteRelativeImportExtensions": True,
    "skipLibCheck": True,
}


def link_packages(directory: Path) -> None:
    """Let programs below `directory` import `ringfence` and the SDK's development dependencies."""
    assert (SDK / "dist").is_dir(), "the TypeScript SDK is not built; run `npm run build` in sdk/typescript"
    (directory / "package.json").write_text('{"type": "module"}')
    (directory / "node_modules").mkdir()
    (directory / "node_modules/ringfence").symlink_to(SDK)
    for package in (SDK / "node_modules").iterdir():
        (directory / "node_modules" / package.name).symlink_to(package)


def transpile(programs: Sequence[Program], directory: Path) -> dict[str, str]:
    """Return the JavaScript of each TypeScript program by its `.js` name. Node 20 cannot run TypeScript."""
    sources = [program for program in programs if program.name.endswith("ts")]
    if not sources:
        return {}
    for program in sources:
        (directory / program.name).write_text(program.code)
    without_types = {"noCheck": True, "noResolve": True, "types": [], "lib": ["ES5"]}
    errors = tsc(directory, [program.name for program in sources], **without_types)
    assert not errors, errors
    names = [executable_name(program.name) for program in sources]
    return {name: (directory / name).read_text() for name in names}


def executable_name(name: str) -> str:
    return re.sub("ts$", "js", name)


def type_errors(programs: Sequence[Program], directory: Path) -> str:
    """Check programs of any guides in one run of each checker, and return the errors."""
    files = {}
    for program in programs:
        package = f"guide_{program.page.stem.replace('-', '_')}"
        # The padding gives each error the line number that it has in the page.
        code = "\n" * (program.line - 1) + program.code
        # Two guides may use the same file name, so mypy needs a package for each.
        for other in programs:
            if other.is_python and other.page == program.page:
                stem = Path(other.name).stem
                code = re.sub(rf"(?m)^( *)from {stem} ", rf"\1from {package}.{stem} ", code)
                code = re.sub(rf"(?m)^( *)import {stem}\b", rf"\1from {package} import {stem}", code)
        files[f"{package}/{program.name}"] = program
        (directory / package).mkdir(exist_ok=True)
        (directory / package / program.name).write_text(code)
    python = [file for file, program in files.items() if program.is_python]
    errors = mypy(directory, python) + tsc(directory, [f for f in files if f not in python], noEmit=True)
    for file, program in files.items():
        errors = re.sub(rf"\S*{re.escape(file)}", program.source.name, errors)
    return errors


def mypy(directory: Path, files: Sequence[str]) -> str:
    if not files:
        return ""
    # With the configuration of scripts/lint-python, its cache saves checking the frameworks again.
    command = [sys.executable, "-m", "mypy", "--strict", *(str(directory / file) for file in files)]
    return _errors(command, REPOSITORY, MYPYPATH=str(directory))


def tsc(directory: Path, files: Sequence[str], **options: object) -> str:
    if not files:
        return ""
    config = {"compilerOptions": COMPILER_OPTIONS | options, "files": files}
    (directory / "tsconfig.json").write_text(json.dumps(config))
    return _errors(["node", str(SDK / "node_modules/.bin/tsc")], directory)


def _errors(command: Sequence[str], cwd: Path, **env: str) -> str:
    result = subprocess.run(
        command, cwd=cwd, env=environment(env), capture_output=True, text=True, check=False
    )
    return f"{result.stdout}{result.stderr}exit code {result.returncode}\n" if result.returncode else ""
