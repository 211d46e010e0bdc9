"""The previous release's Rust guide programs, of which `rust/` has a copy.

Cargo builds that copy as examples of the workspace, so it needs no second build of the dependencies.
"""

import re
from pathlib import Path

from harness import Binaries

from ..releases import Release
from ..tree import files, git

COPY = Path(__file__).with_name("rust")
# The directory of each example in a release. Cargo.toml names its copy `released-NAME`.
EXAMPLES = {"guides": "examples/guides/rust", "shop": "examples/shop"}
# Clippy allows printing below `tests/`, so it would report this expectation as unfulfilled.
EXPECTS_PRINTING = re.compile(r"^#!\[expect\(clippy::print_stdout, .*\n", re.MULTILINE)


def sources(release: Release) -> dict[Path, str]:
    """Return the text that each file of the copy must have."""
    return {
        COPY / name / Path(path).relative_to(directory): EXPECTS_PRINTING.sub(
            "", git("show", f"{release.commit}:{path}").decode()
        )
        for name, directory in EXAMPLES.items()
        for path in files(release, directory)
    }


def link_binaries(binaries: Binaries, directory: Path) -> Path:
    """Return a directory with the current programs, in which the release's replace those of the guides."""
    (directory / "examples").mkdir(parents=True)
    (directory / "ringfence").symlink_to(binaries.ringfence)
    for name in EXAMPLES:
        (directory / "examples" / name).symlink_to(binaries.example(f"released-{name}"))
    for example in (binaries.ringfence.parent / "examples").iterdir():
        if example.name not in EXAMPLES:
            (directory / "examples" / example.name).symlink_to(example)
    return directory
