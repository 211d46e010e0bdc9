"""Writes the licence notices of the third-party code in the program to the directory in its argument.

cargo-bundle-licenses finds the licences that each crate declares. It does not look for code that a crate
bundles, such as the C sources of mimalloc and ring, nor for the console's scripts or Rust's standard library.
"""

import json
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[1]
NOTICE_FILE = re.compile(r"(?i)(licen[cs]e|copying|copyright|notice)\b(?!.*\.rs$)")
HEADER = """The ringfence program contains the following third-party software. Each notice follows the
names of the components that it covers. If a component offers a choice of licences, all are shown.
The notices of Rust's standard library are in THIRD-PARTY-NOTICES-RUST.html.
"""


@dataclass(frozen=True)
class Crate:
    label: str
    licence: str
    authors: list[str]
    directory: Path
    declared_texts: list[str]


def output(*command: str) -> str:
    result = subprocess.run(command, cwd=REPOSITORY, capture_output=True, encoding="utf-8")
    if result.returncode != 0:
        sys.exit(f"{' '.join(command)} failed:\n{result.stderr}")
    return result.stdout


def linked_packages() -> list[dict[str, Any]]:
    # Cargo's metadata also has the dependencies of other platforms, and of features that only tests enable.
    tree = output("cargo", "tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = set(re.findall(r"(?m)^(\S+) v(\S+)", tree))
    packages = json.loads(output("cargo", "metadata", "--locked", "--format-version=1"))["packages"]
    return [each for each in packages if each["source"] and (each["name"], each["version"]) in linked]


def linked_crates() -> Iterator[Crate]:
    packages = linked_packages()
    bundle = json.loads(output("cargo", "bundle-licenses", "--format=json"))["third_party_libraries"]
    declared = {(each["package_name"], each["package_version"]): each["licenses"] for each in bundle}
    for package in packages:
        name, version = package["name"], package["version"]
        yield Crate(
            label=f"{name} {version}",
            licence=package["license"] or "its own licence",
            authors=package["authors"],
            directory=Path(package["manifest_path"]).parent,
            declared_texts=[each["text"] for each in declared[name, version] if each["text"] != "NOT FOUND"],
        )


def standard_text(crate: Crate, templates: Path) -> str:
    """Return a notice for a crate that declares a licence but was published without its text."""
    choices = [] if " AND " in crate.licence else re.split(r" OR | ?/ ?", crate.licence)
    for licence in ("Apache-2.0", "MIT"):
        if licence in choices:
            holders = ", ".join(crate.authors) or f"the authors of {crate.label}"
            text = (templates / f"{licence}.txt").read_text("utf-8")
            return text.replace("<year> <copyright holders>", holders)
    if "0BSD" in choices:
        return "The BSD Zero Clause License requires no notice."
    sys.exit(f"{crate.label} has no text for {crate.licence}; add that licence to packaging/notices.py")


def crate_notices(crate: Crate, templates: Path) -> list[str]:
    files = [path for path in crate.directory.rglob("*") if NOTICE_FILE.match(path.name) and path.is_file()]
    texts = crate.declared_texts or [standard_text(crate, templates)]
    return texts + [file.read_text("utf-8", "replace") for file in sorted(files)]


def console_notices() -> Iterator[tuple[str, str]]:
    console = REPOSITORY / "crates/console"
    versions = json.loads((console / "package.json").read_text())["devDependencies"]
    for file in sorted(console.glob("web/vendor/LICENSE-*.txt")):
        name = file.stem.removeprefix("LICENSE-")
        yield f"{name} {versions[name]} (in the web console)", file.read_text("utf-8")


def render(notices: list[tuple[str, str]]) -> str:
    """Print each text once, below its components. Most copies of a licence differ only in white space."""
    components: dict[str, set[str]] = defaultdict(set)
    texts: dict[str, str] = {}
    for component, text in notices:
        key = " ".join(text.split())
        components[key].add(component)
        texts.setdefault(key, text.replace("\r\n", "\n").strip("\n"))

    lines = [HEADER]
    for key, text in texts.items():
        lines += ["=" * 80, *sorted(components[key]), "-" * 80, text, ""]
    return "\n".join(lines)


def main(directory: Path) -> None:
    rust_docs = Path(output("rustc", "--print=sysroot").strip()) / "share/doc/rust"
    standard_library = rust_docs / "COPYRIGHT-library.html"
    if not standard_library.exists():
        sys.exit(f"{standard_library} is missing; build the packages with a toolchain from rustup")

    notices = [
        (f"{crate.label} ({crate.licence})", text)
        for crate in linked_crates()
        for text in crate_notices(crate, rust_docs / "licenses")
    ]
    (directory / "THIRD-PARTY-NOTICES.txt").write_text(render([*notices, *console_notices()]), "utf-8")
    shutil.copyfile(standard_library, directory / "THIRD-PARTY-NOTICES-RUST.html")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
