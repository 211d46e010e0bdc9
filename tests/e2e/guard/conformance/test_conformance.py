"""Each service is safe in every `ringfence collide` scenario that applies to it."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import wait_until
from harness.api import HTTP

from .services import services

# These scenarios send few requests, and their outcome depends on the adapter.
WIRING = ["proper", "first-test", "lost-answer", "altered", "stale-fence", "variant"]


def collide(cluster, service, tmp_path, routes, *scenarios):
    """Return the outcomes by scenario. The service is restarted if a scenario kills it."""
    file = tmp_path / routes
    worker = f"worker: {{ kill: [bash, -c, 'kill -9 -- -{service.process.pid}'] }}\n"
    file.write_text(Path(__file__).with_name(routes).read_text() + worker)
    command = ["collide", "--target", service.url, file, "--output", "json"]
    command += [f"--scenario={scenario}" for scenario in scenarios]
    token = cluster.role("orchestrator").token
    with ThreadPoolExecutor() as pool:
        running = pool.submit(cluster.cli, *command, token=token, check=False)
        wait_until("collide ends or kills", lambda: running.done() or not service.process.running, 180)
        if not service.process.running:
            service.start()
    assert running.result().stdout, running.result().stderr
    outcomes = json.loads(running.result().stdout)["outcomes"]
    failures = [
        f"{outcome['scene']}: {finding['what']}"
        for outcome in outcomes
        for finding in outcome["findings"]
        if finding["weight"] != "right" and outcome["verdict"] != "skipped"
    ]
    assert not failures, "\n".join([*failures, service.process.stderr[-3000:]])
    return {outcome["scene"]: outcome for outcome in outcomes}


def not_safe(outcomes):
    return {name: outcome["verdict"] for name, outcome in outcomes.items() if outcome["verdict"] != "safe"}


def assert_safe(cluster, service, tmp_path, routes, *scenarios):
    outcomes = collide(cluster, service, tmp_path, routes, *scenarios)
    assert (not_safe(outcomes), len(outcomes)) == ({}, len(scenarios))
    return outcomes


def assert_effects_happen_once(cluster, service, tmp_path, *scenarios):
    for name, outcome in assert_safe(cluster, service, tmp_path, "charges.yaml", *scenarios).items():
        charges = HTTP.get(service.url + outcome["requests"][0]["path"]).json()["charges"]
        assert len(charges) == len(set(charges)), name
        assert bool(charges) == (name not in ("no-grant", "preview")), name


# With one service of each language, `test_json_writes_in_every_scenario` includes these scenarios.
# The Python frameworks have their own tests in python_sdk.
@services(chosen=[f"typescript/{name}" for name in ("express", "express4", "fastify", "hono", "http")])
def test_json_writes(cluster, service, tmp_path):
    assert_safe(cluster, service, tmp_path, "notes.yaml", *WIRING, "no-grant", "preview", "fault")


@pytest.mark.matrix
@services()
def test_external_effects(cluster, service, tmp_path):
    assert_effects_happen_once(cluster, service, tmp_path, "proper", "lost-answer", "stale-fence")


@pytest.mark.matrix_except("rust/axum", "typescript/drizzle")
@services(further=pytest.mark.long)
def test_json_writes_in_every_scenario(cluster, service, tmp_path):
    outcomes = collide(cluster, service, tmp_path, "notes.yaml")
    assert not_safe(outcomes) == {"other-approval": "skipped", "revoked": "skipped"}


@pytest.mark.matrix_except("rust/axum")
@services()
def test_external_effects_in_every_scenario(cluster, service, tmp_path):
    scenarios = ["proper", "copies", "restart", "altered", "no-grant", "worker-killed", "preview", "variant"]
    assert_effects_happen_once(cluster, service, tmp_path, *scenarios)


@pytest.mark.matrix_except("python/fastapi_asyncpg")
@services()
def test_form_writes(cluster, service, tmp_path):
    outcomes = assert_safe(cluster, service, tmp_path, "forms.yaml", *WIRING)
    text = HTTP.get(service.url + outcomes["proper"]["requests"][0]["path"]).json()["text"]
    assert text.endswith(" & más+1")
