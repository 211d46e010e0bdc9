"""Every public item of the SDKs has a summary, and the API reference shows all of them."""

import json
import shutil

import pytest

from harness import REPOSITORY
from reference.sdk import page, python, typescript
from reference.sdk.model import undocumented

from .test_links import broken_links

PYTHON = {
    "__init__.py": '''"""A package."""
from ._impl import First, Second
__all__ = ["First", "Second"]
''',
    "_impl.py": '''
Seconds = float

class _Base:
    def wait(self, timeout: Seconds = 5, *, strict: bool = False) -> None:
        """Wait.

        Args:
            strict: Whether to raise.
        """
    def bare(self) -> None: ...
    def _hidden(self) -> None: ...

class First(_Base):
    """The first."""

class Second(_Base):
    size: int
''',
    "added.py": '"""A new module."""\ndef first() -> None: ...',
}
TYPESCRIPT = {
    "index.ts": '/** A package. */\nexport { First, Second } from "./impl.js";',
    "impl.ts": """
type Seconds = number;

class Base<T> {
  /** The value. */
  value?: T;
  /**
   * Wait.
   * @param strict - Whether to raise.
   */
  wait(timeout: Seconds = 5, strict = false) {}
  bare() {}
  /** @internal */
  hidden() {}
}

/** The first. */
export class First extends Base<string> {}

export class Second extends Base<bigint> {
  size = 0;
}
""",
    "added.ts": "/** A new module. */\nimport {} from './impl.js';\nexport function first() {}",
}


def write(directory, files):
    directory.mkdir()
    for name, text in files.items():
        (directory / name).write_text(text)


def assert_complete(sdk, directory, module, signature):
    assert sorted(undocumented(sdk)) == sorted(
        [f"{module}: first", "ringfence: First.bare", "ringfence: Second", "ringfence: Second.size"]
    )
    text = "\n\n".join(page.render(sdk, "# API"))
    assert signature in text
    assert "| `strict` | Whether to raise. |" in text
    assert "### `Seconds`" in text
    assert "[`wait`](#" in text.partition("### `Second`")[2].partition("\n## ")[0]
    assert "hidden" not in text
    (directory / "page.md").write_text(text)
    assert broken_links(directory / "page.md") == []


@pytest.mark.parametrize("sdk", [python, typescript], ids=["python", "typescript"])
def test_public_items_have_a_summary(sdk):
    missing = list(undocumented(sdk.read()))
    assert not missing, "\n".join(missing)


def test_python_items_are_discovered(tmp_path):
    write(tmp_path / "ringfence", PYTHON)
    signature = "def wait(timeout: Seconds = 5, *, strict: bool = False) -> None"
    assert_complete(python.read(tmp_path), tmp_path, "ringfence.added", signature)


def test_typescript_items_are_discovered(tmp_path):
    write(tmp_path / "src", TYPESCRIPT)
    exports = {".": "./dist/index.js", "./added": {"types": "./dist/added.d.ts"}}
    (tmp_path / "package.json").write_text(json.dumps({"name": "ringfence", "exports": exports}))
    shutil.copy(REPOSITORY / "sdk/typescript/tsconfig.json", tmp_path)
    signature = "wait(timeout: Seconds = 5, strict: boolean = false): void"
    assert_complete(typescript.read(tmp_path), tmp_path, "ringfence/added", signature)
    assert "| `value?` | `bigint` | The value. |" in (tmp_path / "page.md").read_text()
