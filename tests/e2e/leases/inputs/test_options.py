"""Durations, enum values and environment variables of the CLI."""

import pytest

ACQUIRE = ("lease", "acquire", "--scope", "app/eu")


@pytest.mark.matrix_except("30s-*")
@pytest.mark.parametrize(
    ("text", "ms"), [("9500ms", 9500), ("30s", 30_000), ("5m", 300_000), ("1h", 3_600_000)]
)
def test_a_duration_has_a_unit(text, ms, tenant):
    assert tenant.cli_json(*ACQUIRE, "--ttl", text)["ttl_ms"] == ms


@pytest.mark.matrix_except("--ttl 3000")
@pytest.mark.parametrize("options", ["--ttl 3000", "--ttl=-5s", "--ttl soon", "--ttl-ms 9000"])
def test_an_unclear_duration_is_rejected(options, tenant):
    result = tenant.cli(*ACQUIRE, *options.split())
    assert result.returncode == 2
    assert "--ttl" in result.stderr


def test_enum_values_ignore_case(tenant):
    lease = tenant.run.acquire("app/eu")
    result = tenant.cli("lease", "list", "--state", "Held", "--output", "JSON")
    assert f'"{lease["id"]}"' in result.stdout, result.stderr


@pytest.mark.matrix_except("CA_FILE")
@pytest.mark.parametrize("name", ["DIR", "CA_FILE", "CLIENT_CERT_FILE", "COMPACT_GRANTS"])
def test_an_empty_variable_is_unset(name, tenant):
    assert tenant.cli_json(*ACQUIRE, **{f"RINGFENCE_{name}": ""})["state"] == "held"


def test_variables_are_trimmed(tenant):
    padded = {name: f" {value}\r\n" for name, value in tenant.env.items()}
    assert tenant.cli_json(*ACQUIRE, **padded)["state"] == "held"


def test_a_tilde_is_the_home_directory(tenant, tmp_path):
    (tmp_path / "policy.yaml").write_text("rules: []\n")
    result = tenant.cli("policy", "check", "~/policy.yaml", HOME=str(tmp_path))
    assert result.returncode == 0, result.stderr
