"""Finished operations that exist only on disk."""

import pytest

pytest.register_assert_rewrite("capacity.history")
