"""Type-checks and runs the programs in the SDK guides. `test_NAME.py` runs those of the guide `NAME.md`."""

from .marks import runs

__all__ = ["runs"]
