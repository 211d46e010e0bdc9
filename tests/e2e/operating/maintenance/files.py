"""Changes to files that a running process reads."""

from pathlib import Path


def replace(file: Path, text: str) -> None:
    """Replace a file atomically."""
    temporary = file.with_name(f"{file.name}.new")
    temporary.touch(mode=0o600)
    temporary.write_text(text)
    temporary.replace(file)
