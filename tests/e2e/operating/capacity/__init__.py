"""Finished operations that exist only on disk."""

import pytest

pytest.register_assert_rewrite("operating.capacity.history")
