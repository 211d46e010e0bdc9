"""The programs in docs/guides/pytest.md."""

import pytest

from . import runs

pytestmark = pytest.mark.matrix

FILES = ["test_deploy.py", "test_revoke.py", "test_empty.py"]


@pytest.mark.parametrize("name", [pytest.param(name, marks=runs(name)) for name in FILES])
def test_file_passes(guide, name):
    guide.pytest(name)
