"""Real clients whose writes collide. The rows of these modules are docs/reference/collisions.md."""

import pytest

pytest.register_assert_rewrite(f"{__name__}.runner")
