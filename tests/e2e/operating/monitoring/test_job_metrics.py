"""The metrics of jobs, and the memory of their histories in `doctor`."""

import json

import pytest

from approvals.rules.tenant import Tenant
from harness import wait_until
from jobs.workers.plain_worker import Worker, assign, change_arguments, end, expire_half_done
from operating.maintenance.doctor import Doctor
from operating.maintenance.metrics import metric


def test_jobs_are_counted_by_state_also_after_a_restart(make_cluster):
    def by_state(name, *states):
        return [metric(node, name, state=state) for state in states]

    def gauges():
        return by_state("jobs", "waiting", "reserved", "taken", "paused"), metric(node, "jobs_stuck")

    cluster = make_cluster(1)
    [node], tenant = cluster.nodes, Tenant(cluster)
    assert gauges() == ([0, 0, 0, 0], 0)

    Worker(tenant, assign(tenant, "taken"))
    Worker(tenant, assign(tenant, "finished")).release("finish")
    Worker(tenant, assign(tenant, "paused")).release("pause")
    end(tenant, assign(tenant, "canceled"), "canceled")
    change_arguments(tenant, "reserved")
    expire_half_done(tenant, "expired-after-a-pause")
    tenant.set_rules({"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"})
    body = {"job": "waiting", "write_set": [{"scope": "orders/7", "mode": "exclusive"}], "strict": True}
    tenant.orchestrator.send("POST", "/v1/assignments", body)

    assert gauges() == ([1, 1, 1, 1], 2)
    assert by_state("jobs_ended_total", "finished", "canceled", "expired", "paused") == [1, 1, 1, 2]
    assert metric(node, "job_attempts_total") == 6

    node.stop()
    node.start()
    wait_until("the node has the same counts", lambda: gauges() == ([1, 1, 1, 1], 2))


@pytest.mark.matrix
def test_history_memory_counts_until_the_job_finishes(make_cluster):
    cluster = make_cluster(1)
    [node], tenant = cluster.nodes, Tenant(cluster)
    worker = Worker(tenant, assign(tenant, "essays"))
    for step in map(str, range(165)):
        worker.begin(step)
        worker.record(end={"step": step, "result": json.dumps("x" * 32_000)})

    assert metric(node, "table_usage_ratio", table="job_history_bytes") > 0.01
    Doctor.of(cluster).wait("capacity", "ok", "at 1%")

    worker.release("finish")
    assert metric(node, "table_usage_ratio", table="job_history_bytes") == 0
