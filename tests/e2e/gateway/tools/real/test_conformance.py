"""The gateway passes the official suite's server scenarios, except those of features that it lacks."""

from functools import partial

import pytest

from ..mock_server import LEGACY, MODERN
from .conformance import MOCK_SETTINGS, TABLES, run_suite

# Parts of the names of scenarios and checks. "sse-polling" is the optional resumption of a stream.
UNSUPPORTED = (
    *("resources-", "resource-not-found", "prompts-list", "prompts-get", "completion-"),
    *("sampling", "elicitation", "input-required-", "tasks-", "sse-polling"),
)
SCENARIOS = {LEGACY: 16, MODERN: 15}
# This scenario allows some responses only 500 ms, which a loaded machine can exceed.
TIMED, TIMED_RETRIES = "server-stateless", 4


def is_supported(name):
    return not any(part in name for part in UNSUPPORTED)


def failures(checks):
    failed = [each for each in checks if each["status"] in ("FAILURE", "WARNING")]
    return {each["name"]: each.get("errorMessage") for each in failed if is_supported(each["id"])}


@pytest.mark.matrix
@pytest.mark.parametrize("revision", [LEGACY, MODERN])
@pytest.mark.parametrize("kind", ["sse legacy", "sse modern", "stdio legacy", "stdio modern"])
def test_the_lifecycle_and_tool_scenarios_pass(make_site, make_mock, tmp_path, kind, revision):
    site = make_site(make_mock(kind, **MOCK_SETTINGS), more=TABLES)
    run = partial(run_suite, tmp_path, site.url(), site.run().api.token)
    reports = {name: checks for name, checks in run("--requirements", revision).items() if is_supported(name)}
    for _ in range(TIMED_RETRIES):
        if failures(reports.get(TIMED, [])):
            reports |= run("--scenario", TIMED, "--spec-version", revision)
    failed = {name: failures(checks) for name, checks in reports.items() if failures(checks)}
    assert not failed, str(failed)
    assert all(any(each["status"] == "SUCCESS" for each in checks) for checks in reports.values())
    assert len(reports) == SCENARIOS[revision], list(reports)
