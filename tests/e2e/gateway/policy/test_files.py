"""Policy files: errors, warnings, questions about a request, and the starter policies."""

import json
import re

import pytest

from harness import wait_until
from harness.selection import first_in_ci, in_ci

from .support import HELD, store_config

PRESETS = ["s3", "git", "kubernetes", "terraform", "github", "stripe"]
# A rule that holds less than it seems to, a part of its warning, and its correction.
MISTAKES = [
    ("code/acme/Web/refs/heads/main", "lowercase", "code/acme/web/refs/heads/Main"),
    ("code/acme/app.git/**", ".git", "code/acme/app.github.io/**"),
    ("code/acme/api", "code/acme/api/**", "code/acme/api/**"),
    ("code/acme/cli/main", "refs/heads/NAME", "code/*/cli/refs/heads/*"),
    ("code/acme/ui/**, actions: [delete]", "push", "code/acme/ui/**, when: [delete]"),
    ("github/Acme/app/**", "lowercase", "github/acme/app/contents/README.md"),
    ("github/acme/app/pulls/7", "issues/NUMBER", "github/acme/app/issues/7"),
    ("github/acme/web", "github/acme/web/**", "github/acme/web, actions: [delete]"),
    ("k8s/prod/deployments/**", "deployments.apps", "k8s/prod/deployments.apps/**"),
    ("k8s/namespaces/prod", "namespace", "k8s/prod, actions: [delete]"),
    ("k8s/dev/**, actions: [patch]", "list both", "k8s/dev/**, actions: [patch, update]"),
    ("files/reports", "files/reports/**", "files/reports/Q1.csv"),
    ("files/logs/**, when: [force]", "git ref", "files/logs/**, when: [delete]"),
    ("code/acme/db/refs/head/main", "refs/heads/NAME", "code/db/refs/heads/main"),
    ("code/acme/ci/**, actions: [force]", "when: [force]", "code/acme/ci/**, when: [force]"),
    ("github/*/refs/heads/main", "`*/*`", "github/*/*/refs/heads/main"),
    ("k8s/prod/nodes/**", "_cluster", "k8s/_cluster/nodes/**"),
    ("stripe/payout", "plural", "stripe/payouts"),
    ("stripe/v1/refunds", "`v1`", "stripe/refunds"),
]


@pytest.fixture
def policy(tmp_path):
    """Write a file with one line for each rule."""

    def write(*rules):
        file = tmp_path / "policy.yaml"
        file.write_text("rules:\n" + "".join(f"  - {{scope: {rule}}}\n" for rule in rules))
        return file

    return write


@pytest.fixture
def check_gateway(tmp_path, binaries):
    def check(config, *args):
        (tmp_path / "gateway.toml").write_text(config)
        for name in re.findall(r'(?:secret|id)_file = "(.+?)"', config):
            (tmp_path / name).touch(0o600)
            (tmp_path / name).write_text("a-dummy-credential")
        return binaries.cli(
            "gateway", "check", "--offline", "--config", tmp_path / "gateway.toml", *args, check=False
        )

    return check


def test_a_rule_that_holds_nothing_gets_a_warning_and_its_correction_none(policy, cluster, tenant):
    def install(rules):
        version = tenant.admin.send("GET", "/v1/policies").headers["etag"]
        file = policy(*(f"{rule}, deny: true" for rule in rules))
        return cluster.cli("policy", "put", file, "--if-match", version, token=tenant.admin.token).stderr

    wrong, advice, corrected = zip(*MISTAKES, strict=True)
    notes = install(wrong)
    for index, text in enumerate(advice):
        assert re.search(rf"warning: rules\[{index}\] .*line {index + 2}\): .*{re.escape(text)}", notes), (
            notes
        )
    assert "warning" not in install([*corrected, "release/Prod", "github/_graphql/createIssue"])


def test_warnings_follow_the_names_of_the_upstreams(policy, binaries, check_gateway):
    config = binaries.cli("gateway", "init", "--preset", "git", "--name", "repos").stdout
    config += store_config("https://docs.test").replace("docs", "files")
    file = policy("repos/acme/Web/**", "code/acme/app/**", "repos/acme/web/**", "files/a")
    notes = check_gateway(config, "--policy", file).stderr
    assert re.findall(r"rules\[(\d)\]", notes) == ["0", "1"] and "one is named `repos`" in notes


@pytest.mark.matrix
def test_an_admin_is_warned_about_the_upstreams_of_running_gateways(
    policy, make_gateway, upstream, cluster, tenant
):
    make_gateway(f'[upstreams.repos]\npreset = "git"\nurl = "{upstream.url}"')
    wait_until("the gateway has reported", lambda: tenant.auditor.call("GET", "/v1/gateways")["items"])
    file = policy("repos/acme/Web/**, deny: true")
    assert "lowercase" in cluster.cli("policy", "put", file, "--if-match", 0, token=tenant.admin.token).stderr


def test_an_unreachable_rule_is_rejected(policy, binaries, cluster, tenant):
    rules = ["a/*/c, when: [force, delete]", "a/b/c", "a/*/c"]
    binaries.cli("policy", "check", policy(*rules))
    file = policy(*rules, "a/x/c, deny: true")
    put = cluster.cli("policy", "put", file, "--if-match", 0, token=tenant.admin.token, check=False)
    for result in (binaries.cli("policy", "check", file, check=False), put):
        assert result.returncode == 1 and "rules[3] is unreachable" in result.stderr

    response = tenant.try_set_rules({"scope": "a/**"}, {"scope": "a/b", "deny": True})
    assert (response.status_code, response.json()["field"]) == (400, "rules[1]")


def test_a_shadowed_starter_rule_is_left_out_and_named(binaries, tmp_path):
    (file := tmp_path / "policy.yaml").write_text("rules:\n  - {scope: code/*/*/refs/tags/**}\n")
    notes = binaries.cli("gateway", "init", "--preset", "git", "--policy", file).stderr
    assert "left out the starter rule for code/*/*/refs/tags/**" in notes
    rules = json.loads(binaries.cli("policy", "check", file, "--output", "json").stdout)["rules"]
    assert [rule["scope"] for rule in rules] == ["code/*/*/refs/tags/**", "code/**"]


@pytest.mark.parametrize(
    ("fields", "advice"),
    [
        *first_in_ci(
            ("scope: a/b*", "whole segment"),
            ("scope: a/**/b", "*"),
            ("when: [forced]", "force"),
            ("when: []", "when"),
            ("deny: maybe", "deny"),
            ("denied: true", "deny"),
            ("approval_after: -1", "approval_after"),
            ("approval_after: 1000001", "approval_after"),
            ("approval_after: 1; approval: none", "lift the limit"),
            ("when: [delete]; max_ttl_ms: 5000", "later rule"),
            ("deny:", "deny"),
            ("approval_after:", "approval_after"),
            ("pattern: a/*", "pattern"),
        ),
        ("deny: true; approval: per_run", "cannot be approved"),
    ],
)
def test_an_invalid_rule_names_its_line_and_changes_nothing(cluster, tenant, tmp_path, fields, advice):
    tenant.set_rules(HELD)
    before = tenant.admin.send("GET", "/v1/policies")
    first = "actions: [put]" if fields.startswith("scope") else "scope: a/b"
    rule = "\n    ".join([first, *fields.split("; ")])
    (file := tmp_path / "policy.yaml").write_text(f"rules:\n  - scope: x/y\n  # A comment.\n  - {rule}\n")
    put = ["policy", "put", file, "--if-match", before.headers["etag"]]
    refused = cluster.cli(*put, token=tenant.admin.token, check=False)
    assert refused.returncode and advice in refused.stderr
    # An empty value has its own line, and other errors have the first line of the rule.
    assert f"line {5 if fields.endswith(':') else 4}" in refused.stderr
    assert tenant.admin.call("GET", "/v1/policies") == before.json()


def test_policy_check_shows_the_rule_for_an_operation(policy, binaries):
    file = policy("code/*/*/refs/heads/main, when: [force], deny: true", "code/**, approval_after: 3")
    question = ["policy", "check", file, "--operation", "code/acme/app/refs/heads/main", "push"]
    assert "rules[1] (code/**, after 3 objects) decides" in binaries.cli(*question).stdout
    forced = binaries.cli(*question, "--when", "force", check=False)
    assert forced.returncode and re.search(r"rules\[0\].* denies", forced.stderr)


def test_gateway_check_shows_the_rule_for_a_request(policy, check_gateway, upstream):
    config = f'listen = "127.0.0.1:0"\n[upstreams.k8s]\npreset = "kubernetes"\nurl = "{upstream.url}"'
    file = policy(
        "k8s/prod/secrets/*, when: [delete], approval: per_operation", "k8s/kept/pods/a, deny: true"
    )

    def delete(namespace):
        return check_gateway(config, "--policy", file, "DELETE", f"/k8s/api/v1/namespaces/{namespace}")

    assert "policy: rules[0] (k8s/prod/secrets/*) decides; approval: per_operation" in delete("prod").stdout
    assert "policy: no rule matches; approval: none" in delete("dev").stdout
    assert re.search(r"rules\[1\].* denies", delete("kept").stderr) and upstream.requests == []


@pytest.mark.parametrize("preset", in_ci(PRESETS, "git"))
def test_a_starter_policy_installs_without_a_warning(binaries, tmp_path, cluster, tenant, preset):
    file, init = tmp_path / "policy.yaml", ["gateway", "init", "--preset", preset]
    assert binaries.cli(*init, "--policy", file).stdout == binaries.cli(*init).stdout
    assert cluster.cli("policy", "put", file, "--if-match", 0, token=tenant.admin.token).stderr == ""
    assert tenant.admin.call("GET", "/v1/policies")["rules"]


def test_a_starter_policy_is_added_to_a_file_once(policy, binaries):
    file = policy("release/**, deny: true")
    own, texts = file.read_text(), []
    for _ in range(2):
        binaries.cli("gateway", "init", "--preset", "s3", "--name", "blobs", "--policy", file)
        texts.append(file.read_text())
    assert texts[0] == texts[1] and texts[0].startswith(own)
    rules = json.loads(binaries.cli("policy", "check", file, "--output", "json").stdout)["rules"]
    assert {rule["scope"].split("/")[0] for rule in rules[1:]} == {"blobs"}


@pytest.mark.parametrize(
    "text", first_in_ci('{"rules": []}', "rules:\n  - scope: a/b\nregistered: [a/**]", "a: [")
)
def test_a_file_that_cannot_be_extended_is_left_alone(binaries, tmp_path, text):
    (file := tmp_path / "policy.yaml").write_text(text)
    refused = binaries.cli("gateway", "init", "--preset", "s3", "--policy", file, check=False)
    assert refused.returncode and str(file) in refused.stderr and file.read_text() == text


def test_a_condition_without_a_consequence_gets_a_warning(policy, binaries):
    file = policy("a/b, when: [delete]", "a/c, when: [delete], approval: none")
    assert re.findall(r"rules\[(\d)\].*exempts", binaries.cli("policy", "check", file).stderr) == ["0"]
