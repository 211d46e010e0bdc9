"""OpenTofu saves its state after one signal. A second signal makes it exit without saving."""

import os
import signal

import pytest

from harness import wait_until
from harness.gateway import Reply

from ..presets.exec_support import is_alive
from ..real.support import program
from .shell import CTRL_C
from .testbed import BARE, under

pytestmark = pytest.mark.matrix

MAIN = """
terraform {
  backend "http" {}
}

resource "terraform_data" "app" {
  provisioner "local-exec" {
    command = "echo $PPID >tofu.pid; until [ -e finish ]; do sleep 0.1; done"
  }
}
"""
# Without a stored state, an interrupted OpenTofu reads its first, empty save back over newer results.
EMPTY_STATE = {"version": 4, "terraform_version": "1.6.0", "serial": 1, "lineage": "test", "resources": []}
SCRIPT = "echo $$ >script.pid; tofu init; tofu apply -auto-approve >apply.log 2>&1; touch next"


@pytest.fixture(autouse=True)
def project(testbed, wrapper, make_gateway, upstream, tenant):
    program("tofu", "opentofu")
    (testbed.home / "main.tf").write_text(MAIN)

    def respond(request):
        if request.method != "GET":
            return Reply(200)
        return Reply(200, upstream.writes[-1].body if upstream.writes else EMPTY_STATE)

    upstream.default = respond
    testbed.env |= {"CHECKPOINT_DISABLE": "1", "TF_INPUT": "0", "TF_HTTP_ADDRESS": f"{upstream.url}/prod"}
    if wrapper == "exec":
        gateway = make_gateway(f'[upstreams.states]\npreset = "terraform"\nurl = "{upstream.url}"')
        testbed.env |= tenant.cluster.cli_env(tenant.orchestrator.token)
        testbed.env["RINGFENCE_GATEWAY_URL"] = gateway.url
        testbed.env["TF_HTTP_ADDRESS"] = "https://states.ringfence.test/prod"


def assert_saved(testbed, upstream):
    wait_until("OpenTofu has exited", lambda: not is_alive(testbed.pid("tofu")))
    log = (testbed.home / "apply.log").read_text()
    assert upstream.writes and "Two interrupts" not in log and "Error releasing" not in log, log
    assert [each["name"] for each in upstream.writes[-1].json()["resources"]] == ["app"], log
    assert not (testbed.home / "next").exists()


@under(BARE, "exec")
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_an_apply_saves_its_state_when_its_script_is_terminated(testbed, upstream, wrapper, kill):
    process = testbed.start("sh", "-c", SCRIPT)
    testbed.pid("tofu")
    kill(process.pid, signal.SIGTERM)
    wait_until("the script has ended", lambda: not is_alive(testbed.pid("script")))
    testbed.finish()
    assert_saved(testbed, upstream)
    assert process.wait() == (-signal.SIGTERM if wrapper == "bare" else 143)


@under(BARE, "exec")
@pytest.mark.parametrize("name", ["TERM", "INT"])
def test_an_apply_in_a_terminal_saves_its_state_when_its_job_is_interrupted(testbed, upstream, name):
    shell = testbed.open_shell()
    shell.enter(f"$WRAP sh -c '{SCRIPT}'")
    testbed.pid("tofu")
    if name == "INT":
        shell.press(CTRL_C)
    else:
        os.killpg(shell.foreground, signal.SIGTERM)
    assert_saved(testbed, upstream)
    assert shell.status() == 128 + signal.Signals[f"SIG{name}"]
