"""The programs in docs/guides/assignments.md."""

from queues.servers import redis_server, temporal_server

from . import runs


@runs("assign.py")
def test_assignment(guide):
    guide.run("assign.py")


@runs("jobs.py", "deliveries.py")
def test_deliveries_write_once(guide):
    groups = guide.example("groups")
    guide.run("deliveries.py")
    assert groups.get("/v1/groups/on-call/members").json() == {"members": ["ann"]}


@runs("jobs.py", "activities.py", "workflows.py", "onboard.py")
def test_temporal(guide, tmp_path):
    guide.example("groups")
    with temporal_server(tmp_path) as address:
        guide.replace("127.0.0.1:7233", address)
        guide.run("onboard.py")


@runs("jobs.py", "tasks.py", "submit.py")
def test_celery(guide, tmp_path):
    guide.example("groups")
    with redis_server(tmp_path) as address:
        guide.replace("127.0.0.1:6379", address)
        guide.start("tasks.py", command="exec celery -A tasks worker --concurrency 1 --without-mingle")
        guide.run("submit.py")
