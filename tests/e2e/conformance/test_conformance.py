"""Each service is safe in every `ringfence collide` scenario that applies to it."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import wait_until
from harness.api import HTTP

from .services import IN_CI, SERVICES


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


def test_json_writes(cluster, service, tmp_path):
    assert not_safe(collide(cluster, service, tmp_path, "notes.yaml")) == {"other-approval": "skipped"}


def test_form_writes(cluster, service, tmp_path):
    scenarios = ["proper", "first-test", "lost-answer", "altered", "stale-fence", "variant"]
    outcomes = collide(cluster, service, tmp_path, "forms.yaml", *scenarios)
    assert (not_safe(outcomes), len(outcomes)) == ({}, len(scenarios))
    text = HTTP.get(service.url + outcomes["proper"]["requests"][0]["path"]).json()["text"]
    assert text.endswith(" & más+1")


def test_external_effects(cluster, service, tmp_path):
    scenarios = ["proper", "lost-answer", "copies", "restart", "altered", "stale-fence", "no-grant"]
    scenarios += ["worker-killed", "preview", "variant"]
    outcomes = collide(cluster, service, tmp_path, "charges.yaml", *scenarios)
    assert (not_safe(outcomes), len(outcomes)) == ({}, len(scenarios))
    for name, outcome in outcomes.items():
        charges = HTTP.get(service.url + outcome["requests"][0]["path"]).json()["charges"]
        assert len(charges) == len(set(charges)), name
        assert bool(charges) == (name not in ("no-grant", "preview")), name


def test_ci_covers_every_language():
    assert set(IN_CI) <= set(SERVICES)
    assert {name.split("/")[0] for name in IN_CI} == {"rust", "python", "typescript"}
