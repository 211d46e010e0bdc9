"""Jobs that are only on disk are still listed, shown, continued and restored."""

from contextlib import closing
from functools import partial

import pytest

from harness import Api, Cluster

from .conftest import with_small_cache
from .test_restore import by_config, restore

# More than the small cache holds.
FILLERS = 420
RESULT = "7" * 30_000


class Jobs:
    def __init__(self, cluster):
        self.cluster, self.owner, self.ids = cluster, cluster.role("orchestrator"), {}

    def try_assign(self, name, **fields):
        body = {"job": name, "strict": True, "write_set": [{"scope": f"jobs/{name}", "mode": "exclusive"}]}
        return self.owner.send("POST", "/v1/assignments", body | fields).json()

    def run(self, name, ending, **fields):
        """Run the job's one step, and return the result that it has replayed."""
        self.ids[name] = self.try_assign(name, **fields)["id"]
        path = f"/v1/assignments/{self.ids[name]}"
        worker = Api(self.owner.urls, self.owner.call("POST", f"{path}/take", {"strict": True})["token"])
        record = partial(worker.call, "POST", f"{path}/history")

        begun = record({"sequence": 1, "event": {"begin": {"step": "pay", "arguments": f"sha256:{0:064}"}}})
        if not begun["result"]:
            record({"sequence": 2, "event": {"end": {"step": "pay", "result": RESULT}}})
        # The second request finds the job archived.
        for _ in range(2 if name == "repeated" else 1):
            worker.call("POST", f"{path}/{ending}", {})
        return begun["result"]

    def cancel(self, assignment):
        self.owner.call("POST", f"/v1/runs/{assignment}/end", {"reason": "canceled"})

    def listed(self, query, path="assignments", field="job"):
        names, cursor = [], ""
        while cursor is not None:
            page = self.owner.call("GET", f"/v1/{path}?{query}{cursor}")
            names += [job[field] for job in page["items"]]
            cursor = page["next_cursor"] and f"&cursor={page['next_cursor']}"
        return names


@pytest.fixture(scope="module")
def jobs(tmp_path_factory, binaries):
    directory = tmp_path_factory.mktemp("jobs")
    config = {"raft.snapshot_every": 200}
    with closing(Cluster(directory, with_small_cache(directory, binaries), 1, config)) as cluster:
        jobs = Jobs(cluster.start())
        for name in ("continued", "canceled", "restored", "finished"):
            jobs.run(name, "pause")
        jobs.ids["superseded"] = jobs.ids["finished"]
        jobs.run("finished", "finish")
        for number in range(FILLERS):
            jobs.cancel(jobs.try_assign(f"filler-{number}")["id"])

        cluster.nodes[0].kill()
        cluster.nodes[0].start().wait_ready()
        yield jobs


def test_each_job_is_listed_once_in_its_latest_state(jobs):
    names = ["continued", "canceled", "restored", "finished", *(f"filler-{n}" for n in range(FILLERS))]
    assert jobs.listed("limit=150") == names == jobs.listed("order=desc")[::-1]
    assert jobs.listed("state=paused&limit=2") == names[:3]
    assert jobs.listed("state=finished") == jobs.listed("job=finished") == ["finished"]
    assert jobs.listed("state=expired") == []


def test_the_run_of_an_archived_job_is_still_listed(jobs):
    runs = partial(jobs.listed, path="runs", field="id")
    every, finished = runs("limit=150"), jobs.ids["finished"]
    assert every == sorted(set(every)) == runs("order=desc")[::-1]
    assert {*jobs.listed("limit=1000", field="id"), jobs.ids["superseded"]} < set(every)

    assert runs(f"ids={finished},{finished}") == runs(f"ids={finished}&state=ended") == [finished]
    assert runs(f"ids={finished}&state=expired") == runs("state=active&name=filler") == []
    assert len(runs("name=FILLER-41&limit=8")) == 11
    assert (
        jobs.cluster.role("orchestrator", tenant="other").call("GET", f"/v1/runs?ids={finished}")["items"]
        == []
    )


def test_a_finished_job_is_shown_and_refused_but_not_to_another_tenant(jobs):
    latest, path = jobs.ids["finished"], f"/v1/assignments/{jobs.ids['finished']}"
    assert jobs.owner.call("GET", path)["history"][0]["is_finished"]
    assert jobs.owner.call("GET", f"/v1/runs/{latest}")["state"] == "ended"
    assert jobs.owner.call("GET", f"/v1/assignments/{jobs.ids['superseded']}")["continued_by"] == latest
    assert jobs.try_assign("finished")["error"] == "assignment_finished"
    assert jobs.owner.send("POST", f"{path}/take", {}).json()["error"] == "assignment_finished"

    stranger = jobs.cluster.role("orchestrator", tenant="other")
    assert stranger.send("GET", path).status_code == 404
    assert stranger.send("POST", f"{path}/take", {}).json()["error"] == "foreign_assignment"
    assert stranger.call("GET", "/v1/assignments")["items"] == []


def test_a_history_returns_with_its_job(jobs):
    assert jobs.run("continued", "finish") == RESULT
    assert jobs.run("repeated", "finish") is None

    jobs.cancel(jobs.ids["canceled"])
    assert jobs.try_assign("canceled")["state"] == "canceled"
    assert jobs.run("canceled", "finish", redo=True) == RESULT


def test_a_restore_keeps_the_history_and_doubts_that_it_is_complete(jobs, tmp_path):
    jobs.cluster.cli("cluster", "backup", tmp_path / "backup")
    jobs.cluster.nodes[0].stop()
    node = jobs.cluster.new_node()
    restore(node, tmp_path / "backup", *by_config(node))
    jobs.owner = jobs.owner.at(node.start().wait_ready().url)

    assert jobs.try_assign("finished")["error"] == "assignment_finished"
    assert "canceled" in jobs.try_assign("restored")["detail"]
    assert jobs.run("restored", "finish", redo=True) == RESULT
    assert jobs.owner.call("GET", f"/v1/assignments/{jobs.ids['restored']}")["may_be_incomplete"]
