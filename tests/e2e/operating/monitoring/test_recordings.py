"""The shipped rules fire and clear as expected on the series that the long scenarios have recorded."""

import re
from pathlib import Path

import pytest
import yaml

from harness.selection import in_ci

from .promtool import replay
from .recording import Recording, recorded
from .shipped import DIRECTORY, alerts, rule_metrics

# A scenario without jobs and waits keeps these at 0, so its recording may lack them.
JOB_METRICS = {
    "ringfence_job_ready_oldest_seconds",
    "ringfence_jobs_stuck",
    "ringfence_lease_wait_oldest_seconds",
}
# It takes a bug or a forged journal to cause this one.
SYNTHETIC_ONLY = {"RingfenceJournalDiffers"}


@pytest.mark.matrix_except("quorum_is_lost", "response_is_lost")
@pytest.mark.parametrize(
    "name",
    in_ci(recorded(), "job_expires_half_done", "quorum_is_lost", "response_is_lost", "rolling_restart"),
)
def test_rules_match_the_recording(name, tmp_path):
    recording = Recording.load(name)
    assert rule_metrics() - JOB_METRICS <= set(recording.metrics), "record again with RINGFENCE_RECORD=1"
    replay(recording, tmp_path)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("name", "metric", "alert"),
    [
        ("run_once_command_is_killed", "ringfence_operations_unknown", "RingfenceOperationsUnknown"),
        ("voter_and_learner_are_down", "ringfence_raft_voters", "RingfenceQuorumLost"),
    ],
)
def test_replay_detects_a_missed_and_a_false_alert(name, metric, alert, tmp_path):
    with pytest.raises(AssertionError, match=f'alertname="{alert}"'):
        replay(Recording.load(name), tmp_path, without=[metric])


def test_every_scenario_has_a_recording():
    source = "".join(file.read_text() for file in Path(__file__).parent.glob("test_*.py"))
    assert sorted(re.findall(r"def test_(\w+)\(scenario", source)) == recorded()


def test_every_alert_is_tested_firing_and_not_firing():
    fired = {alert for name in recorded() for alert in Recording.load(name).expected}
    assert {rule["alert"] for rule in alerts()} - fired == SYNTHETIC_ONLY
    tests = yaml.safe_load((DIRECTORY / "alerts.test.yml").read_text())["tests"]
    cases = [case for test in tests for case in test["alert_rule_test"] if case["exp_alerts"]]
    assert {case["alertname"] for case in cases} >= SYNTHETIC_ONLY
