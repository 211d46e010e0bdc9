"""The programs in docs/guides/temporal.md."""

import pytest

from jobs.queues.servers import temporal_server

from . import runs


@pytest.mark.matrix
@runs("activities.py", "workflows.py", "onboard.py")
def test_temporal(guide, tmp_path):
    guide.example("groups")
    with temporal_server(tmp_path) as address:
        guide.replace("127.0.0.1:7233", address)
        guide.run("onboard.py")
