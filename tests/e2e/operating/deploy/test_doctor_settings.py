"""`doctor`, the health report and the metrics show differing settings and failing webhooks."""

import json
import shutil
from contextlib import closing

import pytest

from approvals.webhooks.receiver import Receiver
from approvals.webhooks.support import count, freeze
from harness import reserve_port, wait_until
from harness.cluster import SLOW_TIMERS
from harness.selection import in_ci

HEALTH = "/v1/cluster/health"


def problems(cluster, check, token=None):
    result = cluster.cli("doctor", "--output", "json", token=token, check=False)
    found = [each for each in json.loads(result.stdout)["findings"] if each["status"] != "ok"]
    assert result.returncode == any(each["status"] == "fail" for each in found)
    assert all(each["next"] for each in found)
    return [each for each in found if each["check"] == check]


def differing(cluster):
    sections = cluster.operator.call("GET", HEALTH).get("differing_settings", [])
    return {each["section"]: each["nodes"] for each in sections}


def hashes(cluster, section):
    return [node.metric(f'ringfence_shared_settings_hash{{section="{section}"}}') for node in cluster.running]


def restart(node):
    node.stop()
    assert node.try_start(), node.log


@pytest.fixture
def make_receiver(tmp_path, cleanup):
    return lambda name: cleanup.enter_context(closing(Receiver(name, tmp_path))).start()


def test_a_node_without_the_webhooks_fails_until_it_has_them(make_cluster, make_receiver):
    webhooks = [make_receiver("pager").config()]
    cluster = make_cluster(config=SLOW_TIMERS | {"webhooks": webhooks}, start=False)
    odd = cluster.nodes[0]
    del odd.config["webhooks"]
    cluster.start()

    wait_until("only node 1 differs", lambda: differing(cluster) == {"webhooks": [[2, 3], [1]]})
    [finding] = wait_until("the difference is reported", lambda: problems(cluster, "settings"), 15)
    assert finding["status"] == "fail" and "webhooks" in finding["message"]
    first, second, third = hashes(cluster, "webhooks")
    assert first is not None and first != second == third

    odd.config["webhooks"] = webhooks
    restart(odd)
    wait_until("the difference is gone", lambda: not differing(cluster), 15)
    wait_until("the doctor agrees", lambda: problems(cluster, "settings") == [], 15)
    assert hashes(cluster, "webhooks") == [second] * 3


@pytest.mark.matrix
def test_the_content_of_a_secret_file_counts_but_not_its_path(make_cluster, make_receiver, tmp_path):
    pager = make_receiver("pager")
    cluster = make_cluster(config=SLOW_TIMERS | {"webhooks": [pager.config()]}, start=False)
    _, copied, other = cluster.nodes
    copied.config["webhooks"] = [
        pager.config(secret_file=str(shutil.copy(pager.secret_file, tmp_path / "copy")))
    ]
    other.config["webhooks"] = [pager.config(secret_file=str(make_receiver("other").secret_file))]
    cluster.start()
    wait_until("only node 3 differs", lambda: differing(cluster) == {"webhooks": [[1, 2], [3]]}, 15)

    other.kill()
    wait_until("a stopped node is left out", lambda: not differing(cluster), 30)


@pytest.mark.matrix
def test_other_differing_sections_are_warnings(make_cluster):
    cluster, unused = make_cluster(config=SLOW_TIMERS, start=False), f"http://127.0.0.1:{reserve_port()}"
    groups = [{"group": "sre", "tenant": "default", "roles": ["admin"]}]
    first, second, third = cluster.nodes
    first.config["console.url"] = "https://ops.example.test"
    second.config["oidc"] = {"issuer": unused, "client_id": "ringfence", "groups": groups}
    third.config["proxy.url"] = unused
    cluster.start()

    expected = {"console": [[2, 3], [1]], "oidc": [[1, 3], [2]], "proxy": [[1, 2], [3]]}
    wait_until("each section is reported", lambda: differing(cluster) == expected, 15)
    found = problems(cluster, "settings")
    assert {each["status"] for each in found} == {"warn"}
    assert all(any(section in each["message"] for each in found) for section in expected)
    assert all(len(set(hashes(cluster, section))) == 2 for section in expected)


@pytest.mark.matrix
@pytest.mark.parametrize("size", in_ci([1, 3], 3))
def test_four_of_five_webhooks_fail(make_cluster, make_receiver, size):
    working, *failing = receivers = [make_receiver(name) for name in ("chat", "crm", "mail", "pager", "siem")]
    cluster = make_cluster(size, config=SLOW_TIMERS | {"webhooks": [each.config() for each in receivers]})
    assert problems(cluster, "webhooks") == []
    for receiver, status in zip(failing, (500, 404, 302), strict=False):
        receiver.respond = lambda _, status=status: status
    failing[-1].close()

    reason = freeze(cluster, "default")

    working.wait_accepted(reason)
    wait_until("four webhooks fail", lambda: len(problems(cluster, "webhooks")) == len(failing), 15)
    found = problems(cluster, "webhooks")
    text = json.dumps(found)
    assert {each["status"] for each in found} == {"fail"} and "500" in text and "404" in text
    assert [each for each in receivers if each.name in text] == failing
    assert [count(cluster, "failing", each.name) for each in receivers] == [0, 1, 1, 1, 1]
    auditor = cluster.role("auditor")
    assert len(problems(cluster, "webhooks", auditor.token)) == len(failing)
    for url in cluster.urls:
        report = cluster.operator.at(url).call("GET", HEALTH)["webhooks"]
        assert [each["name"] for each in report if each["failing"] and each["error"]] == [
            each.name for each in failing
        ]
        assert not any(each.path in text + json.dumps(report) for each in receivers)
        assert not any("error" in each for each in auditor.at(url).call("GET", HEALTH)["webhooks"])

    failing[-1].start()
    for receiver in failing:
        receiver.respond = lambda _: 204
    wait_until("the deliveries succeed", lambda: not problems(cluster, "webhooks"), 30)
    assert all(each.wait_accepted(reason) for each in failing)
