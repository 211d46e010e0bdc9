"""`gateway check` reports settings that would expose or corrupt data."""

import json

import pytest

from .http_support import AWS_FILES, SECRET, TICKETS, aws_auth, tracker_config

USERNAME = "Deploy-Bot_7Qx94Lm2Vw"
BASIC = f'{{ type = "basic", username = "{USERNAME}", secret_file = "secret" }}'


@pytest.fixture
def check(binaries, tmp_path):
    def run(secret, *args, auth=BASIC, route="", check=True):
        config = 'listen = "127.0.0.1:0"\n' + tracker_config("http://tracker.test", create=route, auth=auth)
        for name, text in {"gateway.toml": config, "secret": f"{secret}\n", **AWS_FILES}.items():
            (tmp_path / name).touch(mode=0o600)
            (tmp_path / name).write_text(text)
        return binaries.cli("gateway", "check", "--config", tmp_path / "gateway.toml", *args, check=check)

    return run


@pytest.mark.matrix_except("short", "unmasked")
@pytest.mark.parametrize(
    "secret",
    ["x7Q+z", "k3Zp9+L", "aB3aB3aB3aB3aB3aB3aB3aB3", "postgres", "administrator", "20250101123456", USERNAME],
    ids=["unmasked", "short", "few characters", "word", "long word", "number", "username"],
)
def test_a_guessable_secret_causes_a_warning_that_does_not_reveal_it(check, secret):
    text, document = check(secret), check(secret, "--output", "json")
    [warning] = text.stderr.splitlines()
    assert warning.startswith("warning: ") and "tracker" in warning and "is valid" in text.stdout
    report = json.loads(document.stdout)
    assert report["valid"] and len(report["warnings"]) == 1
    assert secret not in text.stdout + text.stderr + document.stdout + document.stderr


@pytest.mark.parametrize(
    ("secret", "auth"),
    [
        (SECRET, BASIC),
        ("9f86d081884c7d659a2feaa0c55ad015a3bf4f1b", BASIC),
        (SECRET, aws_auth().replace('"s3"', '"sqs"')),
    ],
    ids=["mixed", "hex", "aws"],
)
def test_a_random_secret_causes_no_warning(check, secret, auth):
    assert check(secret, auth=auth).stderr == ""
    assert not json.loads(check(secret, "--output", "json", auth=auth).stdout).get("warnings")


def test_the_explanation_of_a_request_has_the_warning_too(check):
    explained = check("postgres", "POST", TICKETS, "--body", "{}")
    assert "resource: tickets/ops" in explained.stdout and explained.stderr.startswith("warning: ")


def test_a_field_cannot_be_both_shown_and_hidden(check):
    rejected = check(SECRET, route='show = ["/cards"]\nhide = ["/cards/*/pin"]', check=False)
    assert rejected.returncode != 0 and "`hide` overlaps `show`" in rejected.stderr


def test_gateway_versions_on_s3_cause_a_warning(check):
    assert "version.source" in check(SECRET, auth=aws_auth()).stderr
