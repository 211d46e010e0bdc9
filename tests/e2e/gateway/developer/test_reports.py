"""The user can see why a push waits, and which pushes were denied."""

import os
import subprocess
import threading
from dataclasses import replace

import pytest

from gateway.confine.account import plain
from harness import wait_until

from ..faults.injector import Fault, matching

pytestmark = pytest.mark.matrix


def start_waiting_push(developer):
    push = developer.start(plain("git change waiting; git push 2>&1"))
    wait_until("git prints why it waits", lambda: "is waiting for" in push.stdout or not push.running)
    assert push.running, push.stdout
    return push


def test_a_push_behind_a_lease_says_so(developer, repository):
    run = developer.json("run create release-manager")["id"]
    scope = f"code/{repository.name}/refs/heads/main"
    lease = developer.json(f"lease acquire --run {run} --scope {scope} --ttl 5m")["id"]
    push = start_waiting_push(developer)
    developer.run(f"ringfence lease release {lease}")
    assert push.wait() == 0 and "waiting" in repository.files("main")
    assert "lease" in push.stdout, push.stdout


def test_a_push_behind_an_unfinished_one_says_so(developer, forge, cleanup):
    may_respond, is_push = threading.Event(), matching("POST", "/git-receive-pack")
    cleanup.callback(may_respond.set)
    forge.front.inject(Fault(False, lambda it: replace(forge.front.forward(it), after=may_respond)), is_push)
    first = developer.start(plain("git change slow; git push"))
    wait_until("the first push has landed", lambda: forge.front.landed(is_push))
    second = start_waiting_push(developer)
    may_respond.set()
    assert (first.wait(), second.wait()) == (0, 0), second.stdout


def test_a_denied_push_is_listed(developer, repository):
    developer.fails("git push --force origin HEAD~:main", "forbidden")
    listed = developer.json(f"op list --resource code/{repository.name}/refs/heads/main")["items"]
    assert [each["state"] for each in listed] == ["canceled"]


@pytest.mark.parametrize("command", ["op list", "op list --output json", "run list", "policy show"])
def test_a_closed_pipe_is_not_reported(developer, command):
    developer.passes("git push origin main:topic")
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        finished = subprocess.run(
            [*developer.prefix, "ringfence", *command.split()], stdout=pipe, stderr=subprocess.PIPE
        )
    assert (finished.returncode, finished.stderr) == (141, b"")
