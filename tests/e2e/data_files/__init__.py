"""A node whose files are missing, empty or truncated either refuses to start or loses nothing."""

import pytest

pytest.register_assert_rewrite("data_files.checks", "data_files.populated")
