"""A node whose files are missing, empty or truncated either refuses to start or loses nothing."""

import pytest

pytest.register_assert_rewrite("operating.data_files.checks", "operating.data_files.populated")
