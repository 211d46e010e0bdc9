"""`run undo` against real servers."""

import pytest

pytest.register_assert_rewrite(f"{__name__}.behaviours", f"{__name__}.site")
