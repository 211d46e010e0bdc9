"""Blank values, unexpanded variables and joined lists are never taken literally."""

import pytest

from harness import wait_until


@pytest.mark.parametrize("value", ["", "!Ref none"])
def test_an_unrendered_policy_value_is_rejected(value, tenant, tmp_path):
    (tmp_path / "policy.yaml").write_text(f"rules:\n  - scope: app/**\n    approval: {value}\n")
    assert tenant.cli("policy", "check", tmp_path / "policy.yaml").returncode in (1, 2)


@pytest.mark.parametrize(("key", "value"), [("node.data_dir", ""), ("node.data_dir", "${STATE}/node")])
def test_an_unrendered_setting_is_rejected(key, value, make_cluster):
    [node] = make_cluster(1, config={key: value}, start=False).nodes
    node.start()
    wait_until("the node exits", lambda: not node.running)
    assert node.process.wait() in (1, 2)


@pytest.mark.parametrize("scope", ["app/eu:", "app/eu=shared"])
def test_a_misplaced_mode_is_rejected(scope, tenant):
    assert tenant.cli("lease", "acquire", "--scope", scope).returncode == 2


def test_a_repeated_label_is_rejected(tenant):
    args = ["run", "create", "job", "--label", "team=a", "--label", "team=b"]
    assert tenant.cli(*args, RINGFENCE_TOKEN=tenant.orchestrator.token).returncode == 2


@pytest.mark.matrix
def test_two_nodes_in_one_option_are_rejected(binaries, tmp_path):
    args = ["cluster", "certs", "--dir", tmp_path, "--name", "test", "--node", "1=a.example,2=b.example"]
    assert binaries.cli(*args, check=False).returncode == 2
