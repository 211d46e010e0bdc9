"""Shortens the tests' many Python processes. scripts/setup has each virtual environment import it."""

import atexit
import gc
import sys


@atexit.register
def _skip_final_collection() -> None:
    # The tests must still see warnings about objects that the SDK leaves behind.
    if "ringfence" not in sys.modules:
        gc.freeze()


# The AWS CLI would spend a third of its time on scanning the modules that it imports.
gc.set_threshold(50_000)

# httpx loads its optional CLI whenever click and rich are installed.
sys.modules["httpx._main"] = None  # type: ignore[assignment]
