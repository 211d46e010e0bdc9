"""Records what git sends when it uses `git http-backend` directly."""

import httpx
import pytest

from ..real.support import relay
from .git_testbed import Repository
from .recorder import Recorder, check_recording

HEADERS = ("content-type", "content-encoding", "git-protocol")
# Each read is recorded after another client's push, and once more. Fixed dates make the IDs repeatable.
READS = ["git ls-remote", "git fetch", "git fetch origin main", "git pull"]
# Each push follows its local preparation. git pushes alike in both protocol versions.
PUSHES = {
    "git push": "git change mine",
    "git push origin main:topic": "true",
    "git push origin main:new": "true",
    "git push --force-with-lease": "git commit --amend -m amended",
    "git push --force": "git commit --amend -m again",
    "git push origin --delete topic": "true",
    "git push origin v2": "git tag -m v2 v2",
    "git push --force origin v1": "git tag -f -m moved v1",
}


@pytest.mark.long
def test_the_recording_is_current(request, upstream, cleanup):
    repository = Repository(request)
    server = cleanup.enter_context(httpx.Client(base_url=repository.server.url, trust_env=False))
    recorder = upstream.default = Recorder(relay(server), HEADERS)
    other = repository.direct()
    other.run("git clone $URL work")
    repository.direct_env |= {"URL": f"{upstream.url}/{repository.name}", "GIT_USER_AGENT": "git/2"}

    def record(name, script):
        with recorder.command(name):
            client.run(f"mkdir -p work; cd work; {script}")

    for version in (0, 2):
        client = repository.direct()
        client.run(f"git config --global protocol.version {version}")
        record(f"git clone (v{version})", "git clone $URL .")
        record(f"git clone --depth=1 (v{version})", "git clone --depth=1 $URL ../shallow")
        for number, line in enumerate(READS):
            other.run(f"cd work; git change theirs-{version}-{number}; git push")
            record(f"{line} (v{version})", line)
            record(f"{line} (v{version}, nothing new)", line)
    for line, preparation in PUSHES.items():
        record(line, f"{preparation}; {line}")
    check_recording("git", client.run("git version").replace(" version", ""), recorder.commands)
