"""Every `ringfence collide` scenario is safe with each example."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from guard.sql.support import CREATE
from harness import REPOSITORY, wait_until

from .support import approve

ROUTES = (REPOSITORY / "examples/collide/releases.yaml").read_text()


def collide(cluster, example, directory, routes, *flags):
    file = directory / "routes.yaml"
    file.write_text(routes)
    command = ["collide", "--target", example.url, file, "--output", "json", *flags]
    result = cluster.cli(*command, token=cluster.role("orchestrator").token, check=False)
    assert result.stdout, result.stderr
    outcomes = json.loads(result.stdout)["outcomes"]
    print([outcome for outcome in outcomes if outcome["verdict"] != "safe"])
    return {outcome["scene"]: outcome["verdict"] for outcome in outcomes}


def test_handler_checks_versions_atomically(cluster, example, tmp_path):
    """tests/e2e/guard/conformance runs the scenarios that the guard decides."""
    verdicts = collide(cluster, example, tmp_path, ROUTES, "--scenario=race", "--scenario=create-race")
    assert (verdicts["race"], verdicts["create-race"]) == ("safe", "safe")


@pytest.mark.long
def test_scenarios_without_approval(cluster, example, tmp_path):
    worker = f"worker: {{ kill: [sh, -c, 'kill -9 {example.process.pid}'] }}\n"
    with ThreadPoolExecutor() as pool:
        running = pool.submit(
            collide, cluster, example, tmp_path, ROUTES + worker + "follows_revocations: true"
        )
        wait_until("collide kills the service", lambda: running.done() or not example.process.running, 120)
        if not example.process.running:
            example.start()
    verdicts = running.result()
    assert [verdicts.pop(scenario) for scenario in ("other-approval", "fault")] == ["skipped"] * 2
    assert (set(verdicts.values()), verdicts["worker-killed"]) == ({"safe"}, "safe")


@pytest.mark.matrix_except("fastapi")
def test_scenario_with_approval(cluster, example, releases, run, name, tmp_path):
    lease = run.acquire(f"release/{name}")
    releases.put(name, lease["grant"], CREATE).raise_for_status()
    run.call("DELETE", f"/v1/leases/{lease['id']}")
    statement = tmp_path / "statement"
    statement.write_text(approve(cluster, run, name)[2]["Ringfence-Approval"])
    [holder] = run.call("GET", f"/v1/resources/release/{name}")["holders"]
    run.call("DELETE", f"/v1/leases/{holder['lease']}")
    flags = ["--scenario", "other-approval", "--approval", statement]
    assert (
        collide(cluster, example, tmp_path, ROUTES.replace("{id}", name), *flags)["other-approval"] == "safe"
    )
