"""`doctor` finds each problem and gives a next step."""

import json
import re

import pytest

from harness import wait_until

from .deployment import SLOW_TIMERS_ENV, DeployedNode

CHECKS = {
    "reachability",
    "quorum",
    "members",
    "certificates",
    "versions",
    "replication",
    "fsync",
    "disk",
    "capacity",
    "settings",
    "clocks",
    "operations",
    "deployment",
}
# These depend on the machine that runs the tests.
MACHINE_CHECKS = {"fsync", "disk"}


def findings(deployment, *options):
    result = deployment.cli("doctor", "--output", "json", *options, check=False)
    report = json.loads(result.stdout)
    failed = any(finding["status"] == "fail" for finding in report["findings"])
    assert (result.returncode, report["ok"]) == (int(failed), not failed)
    assert all(finding["next"] for finding in report["findings"] if finding["status"] != "ok")
    return report["findings"]


def problems(deployment, *options):
    """Return the first finding of each check that is not OK."""
    found = reversed(findings(deployment, *options))
    return {
        each["check"]: each
        for each in found
        if each["status"] != "ok" and each["check"] not in MACHINE_CHECKS
    }


def test_a_healthy_cluster(deployment, profile):
    assert {finding["check"] for finding in findings(deployment)} == CHECKS
    assert problems(deployment) == {}
    # This profile lies outside the directory of `cluster init`.
    text = deployment.cli("doctor", profile=profile).stdout
    assert set(re.findall(r"(?m)^(?:OK|WARN) +(\w+)", text)) == CHECKS - {"deployment"}


@pytest.mark.matrix
def test_a_node_down_and_then_no_quorum(make_deployment):
    deployment = make_deployment().start(SLOW_TIMERS_ENV)
    _, second, third = deployment.nodes
    third.kill()
    wait_until("the member is reported", lambda: "members" in problems(deployment), 30)
    found = problems(deployment)
    assert third.url in found["reachability"]["message"] and "3" in found["members"]["message"]
    assert found.get("quorum", {}).get("status") != "fail"
    assert re.search(
        r"(?m)^(FAIL|WARN) +reachability.*\n +next: ", deployment.cli("doctor", check=False).stdout
    )

    second.kill()
    wait_until("the quorum fails", lambda: problems(deployment).get("quorum", {}).get("status") == "fail", 30)

    deployment.close()
    assert problems(deployment)["reachability"]["status"] == "fail"


@pytest.mark.matrix
def test_a_sole_voter_with_an_expiring_certificate_and_a_held_level(make_deployment):
    deployment = make_deployment("--days", 10, size=1).start({"RINGFENCE_CLUSTER_MAX_FEATURE_LEVEL": "16"})
    found = problems(deployment)
    assert {check: each["status"] for check, each in found.items()} == {
        "members": "warn",
        "certificates": "warn",
        "versions": "warn",
    }
    assert "--renew" in found["certificates"]["next"]
    assert "max_feature_level" in found["versions"]["next"]
    deployment.issue("--node", 1, "--renew")
    wait_until("the warning clears", lambda: "certificates" not in problems(deployment))


@pytest.mark.matrix
def test_a_wrong_ca(deployment, make_deployment):
    finding = problems(deployment, "--ca-file", make_deployment().client / "ca.pem")["reachability"]
    assert finding["status"] == "fail" and "CA" in finding["message"] + finding["next"]


def test_a_wrong_token(deployment):
    found = findings(deployment, "--token", "not-the-operator-token")
    assert any(each["status"] == "fail" and "token" in each["message"] + each["next"] for each in found)


@pytest.mark.matrix
def test_a_replaced_node_in_a_tenants_profile(make_deployment, cleanup, tmp_path):
    deployment = make_deployment().start(SLOW_TIMERS_ENV)
    profile = deployment.create_tenant(tmp_path / "tenant")
    old, new = deployment.nodes[2], DeployedNode(deployment, 4)
    cleanup.callback(new.kill)

    def doctor():
        result = deployment.cli("doctor", "--output", "json", profile=profile, check=False)
        found = json.loads(result.stdout)["findings"]
        return [each for each in found if each["status"] != "ok" and each["check"] not in MACHINE_CHECKS]

    old.kill()
    deployment.cli("cluster", "remove", 3)
    deployment.issue("--node", new.argument, "--replaces", 3)
    new.env |= SLOW_TIMERS_ENV
    new.start()
    wait_until("the new node listens", lambda: new.get("/healthz").is_success)
    deployment.cli("cluster", "add", 4, new.peer_address)

    [finding] = wait_until("only the profile has a problem", lambda: len(found := doctor()) == 1 and found)
    assert (finding["check"], finding["status"]) == ("reachability", "warn")
    assert old.url in finding["message"] and "remove" in finding["next"] and "start" not in finding["next"]
    assert all(node.url in finding["message"] + finding["next"] for node in (*deployment.nodes[:2], new))
