"""`ringfence collide`: previews, HTTPS targets and policies that constrain leases."""

import json

import pytest

from harness import REPOSITORY

from .proxies import nginx
from .support import set_rules

ROUTES = REPOSITORY / "examples/collide/releases.yaml"


@pytest.fixture
def collide(cluster):
    """Run collide and return its exit code and the verdict of each scenario."""

    def run(url, *args, **env):
        env |= cluster.cli_env(cluster.role("orchestrator").token)
        command = ["collide", "--target", url, ROUTES, "--output", "json", *args]
        result = cluster.binaries.cli(*command, env=env, check=False)
        print(result.stderr)
        outcomes = json.loads(result.stdout or "{}").get("outcomes", [])
        print([outcome for outcome in outcomes if outcome["verdict"] != "safe"])
        return result.returncode, {outcome["scene"]: outcome["verdict"] for outcome in outcomes}

    return run


@pytest.fixture
def target(start_releases, dsn):
    return start_releases("rust", dsn).url


def test_target_that_writes_on_preview_is_unsafe(collide, target):
    with nginx(f'location / {{ proxy_pass {target}; proxy_set_header Ringfence-Preview ""; }}') as url:
        code, verdicts = collide(url, "--scenario=paused", "--scenario=preview")
    assert (code, [scene for scene, verdict in verdicts.items() if verdict == "unsafe"]) == (1, ["preview"])


def test_https_target_needs_a_trusted_certificate(collide, target, binaries, tmp_path):
    own, other = tmp_path / "own", tmp_path / "other"
    for directory in (own, other):
        binaries.cli("cluster", "certs", "--dir", directory, "--name", "test", "--node", "1=127.0.0.1")
    certificate = f"ssl_certificate {own}/node-1.pem; ssl_certificate_key {own}/node-1-key.pem;"
    with nginx(f"{certificate} location / {{ proxy_pass {target}; }}", tls=True) as url:
        code, verdicts = collide(
            url, "--scenario=lost-answer", "--scenario=restart", "--target-ca-file", own / "ca.pem"
        )
        assert (code, verdicts.get("lost-answer")) == (0, "safe")
        assert collide(url, "--gate", SSL_CERT_FILE=str(own / "ca.pem"))[0] == 0
        for untrusted in ([], ["--target-ca-file", other / "ca.pem"]):
            code, verdicts = collide(url, "--gate", *untrusted)
            assert code != 0
            assert "safe" not in verdicts.values()


@pytest.mark.matrix
def test_example_is_safe_even_if_a_policy_requires_lease_limits(collide, target, cluster, cleanup):
    set_rules(cluster, {"scope": "release/**", "require": ["max_hold_ms", "stall_ms"]})
    cleanup.callback(set_rules, cluster)
    code, verdicts = collide(target)
    assert (code, verdicts.get("stale-fence"), verdicts.get("preview")) == (0, "safe", "safe")
