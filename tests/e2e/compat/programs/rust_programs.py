"""The latest release's Rust guide programs, of which `rust/` has a copy.

Cargo builds that copy as examples of the workspace, so it needs no second build of the dependencies.
"""

from pathlib import Path

from harness import Binaries

from ..releases import Release
from .tree import files, git

COPY = Path(__file__).with_name("rust")
# The directory of each example in a release. Cargo.toml names its copy `released-NAME`.
EXAMPLES = {"guides": "examples/guides/rust", "shop": "examples/shop"}
# The lints deny warnings, and a deprecation does not break a program.
PREFIX = '#![allow(deprecated, reason = "a released program keeps the names of its release")]\n'


def sources(release: Release) -> dict[Path, str]:
    """Return the text that each file of the copy must have."""
    texts = {}
    for name, directory in EXAMPLES.items():
        for path in files(release, directory):
            file, text = Path(path).relative_to(directory), git("show", f"{release.commit}:{path}").decode()
            texts[COPY / name / file] = PREFIX + text if file == Path("main.rs") else text
    return texts


def link_binaries(binaries: Binaries, directory: Path) -> Path:
    """Return a directory with the current server, and the release's programs under their own names."""
    (directory / "examples").mkdir(parents=True)
    (directory / "ringfence").symlink_to(binaries.ringfence)
    for name in EXAMPLES:
        (directory / "examples" / name).symlink_to(binaries.example(f"released-{name}"))
    return directory
