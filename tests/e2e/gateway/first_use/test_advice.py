"""The CLI's errors name its options, and not the API's fields, headers or routes."""

import re

import pytest

pytestmark = pytest.mark.matrix

API_TERM = re.compile(
    r"\w_ms\b|`(field|lease|conflicts|detail|after|run|limit)`|^field:|write_set\[|next_cursor|GET /"
    r"|Idempotency-Key|If-Match|Authorization|Last-Event-ID|Ringfence-Revision",
    re.MULTILINE,
)
ACQUIRE = "lease acquire --run $RUN --scope"
PUSH = "git push origin main:agent/allowed"
ADVICE = {
    "exec --scope advice/held -- true": "add --wait",
    "lease exec --scope advice/held --wait 10ms -- true": "longer --wait",
    "lease exec --scope advice/free --ttl 1ms -- true": "--ttl",
    "lease acquire --scope advice/free": "--run",
    f"{ACQUIRE} advice/held": "lease release",
    f"{ACQUIRE} advice/free --ttl 1ms": "--ttl",
    f"{ACQUIRE} advice/free --lock-delay 9h": "--lock-delay",
    f"{ACQUIRE} advice/free --scope advice/free:shared": "--scope",
    f"{ACQUIRE} advice/free --idempotency-key used": "new key",
    "run list --limit 0": "--limit",
    "run list --cursor x": "--cursor",
    "run list --token wrong": "--token",
    "watch --after 1": "--after",
    "watch --after inc_01ARZ3NDEKTSV4RRFFQ69G5FAV-1": "--after",
    "policy put ~/policy.yaml --if-match 99": "--if-match",
    "exec --allow code -- true": "'code/**'",
    f"exec --allow code/acme/app -- {PUSH}": "'code/acme/app/**'",
    f"exec --allow 'notes/**' -- {PUSH}": "outside_allowance",
    "exec --scope 'code/**' -- true": "too broad",
}


@pytest.fixture(scope="module")
def holder(running):
    project = running.with_env(RUN=running.json("run create holder")["id"])
    project.run(f"ringfence {ACQUIRE} advice/held --ttl 1h --idempotency-key used")
    project.write("~/policy.yaml", "rules: []")
    return project


@pytest.mark.parametrize("command", ADVICE)
def test_an_error_advises_in_terms_of_the_command_line(holder, command):
    finished = holder.attempt(f"ringfence {command}")
    assert finished.returncode != 0 and ADVICE[command] in finished.stderr, finished.stderr
    assert not API_TERM.search(finished.stderr), finished.stderr


@pytest.mark.parametrize(
    ("options", "branch"),
    [
        ("--allow 'code/**'", "all"),
        ("--allow 'code/acme/app/**'", "one"),
        ("--join j --allow 'code/**'", "joined"),
    ],
)
def test_the_suggested_scopes_allow_a_push(running, options, branch):
    running.run(f"ringfence exec {options} -- {PUSH}-{branch}")
