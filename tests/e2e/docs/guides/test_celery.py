"""The programs in docs/guides/celery.md."""

import pytest

from jobs.queues.servers import redis_server

from . import runs


@pytest.mark.matrix
@runs("tasks.py", "submit.py")
def test_celery(guide, tmp_path):
    guide.example("groups")
    with redis_server(tmp_path) as address:
        guide.replace("127.0.0.1:6379", address)
        guide.start("tasks.py", command="exec celery -A tasks worker --concurrency 1 --without-mingle")
        guide.run("submit.py")
