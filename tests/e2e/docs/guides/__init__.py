"""Type-checks and runs the programs in the SDK guides. `test_NAME.py` runs those of the guide `NAME.md`.

Every `python`, `ts` or `js` block in `docs/guides` is a complete program, whose first line is a comment with
its file name. A `text` block after it is its output, in which `…` stands for part of a line. Each program
needs a test that declares it with `@runs("app.py")` and runs it through the `guide` fixture. Programs in
`examples/guides/NAME/` are tested in the same way, and show their output in a final `Output:` comment.

Whole Rust programs go in `examples/guides/rust`, and other `rust` blocks are doctests of the guard.
"""

from .marks import runs

__all__ = ["runs"]
