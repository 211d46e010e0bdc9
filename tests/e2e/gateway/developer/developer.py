"""A user with an SSH key for the forge, who starts agents and decides their approvals."""

import re
import shlex
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self

from gateway.confine.account import plain
from gateway.first_use.project import Project
from harness import Binaries, wait_until

from ..presets.git_servers import ENV, HOST, OWNER
from ..real.support import confine_options, program
from .forge import Forge, Repository

# `git change NAME` commits a new file. `git amend NAME` replaces the last commit's files with one, and keeps
# its author, date and subject.
GIT_CONFIG = """
[alias]
put = "!f() { echo $PWD/$1 >$1 && git add $1; }; f"
change = "!f() { git put $1 && git commit -qm $1; }; f"
amend = "!f() { git read-tree -u --reset HEAD~ && git put $1 && git commit -q --amend --no-edit; }; f"
[maintenance]
auto = false
"""
# Every name and port leads to the forge's sshd.
SSH_CONFIG = """
Host work
    HostName {host}
    User git
Host *
    ProxyCommand bash -c 'exec 3<>/dev/tcp/127.0.0.1/{port}; cat <&3 & exec cat >&3'
    HostKeyAlias forge
    UserKnownHostsFile {home}/.ssh/known_hosts
    IdentityFile {home}/.ssh/key
    KexAlgorithms curve25519-sha256
    BatchMode yes
"""
CONFINE = shlex.join(confine_options(*ENV, "PATH"))
USE_LFS = "git lfs install; git lfs track '*.bin'; git add .gitattributes; git commit -qm lfs"


@dataclass(frozen=True)
class Outcome:
    """`output` is all that the agent sees, and `notices` is what `exec` prints."""

    code: int
    output: str
    notices: str
    was_held: bool


class Developer(Project):
    @classmethod
    def of(cls, forge: Forge, root: Path, binaries: Binaries, cleanup: ExitStack, **env: object) -> Self:
        project = cls.create(root, binaries, cleanup)
        home, login = project.home, f"https://{OWNER}:{forge.user_token}@{HOST}"
        files = {
            ".gitconfig": GIT_CONFIG,
            ".git-credentials": f"{login}\n{login}:443\n",
            ".ssh/config": SSH_CONFIG.format(host=HOST, port=forge.sshd.port, home=home),
            ".ssh/key": forge.sshd.client_key.private,
            ".ssh/known_hosts": f"forge {forge.sshd.host_keys[0].public}\n",
            # ssh finds its configuration through the user database, and ignores HOME.
            "bin/ssh": f'#!/bin/sh\nexec {program("ssh", "openssh")} -F {home}/.ssh/config "$@"\n',
        }
        for name, text in files.items():
            (home / name).parent.mkdir(exist_ok=True)
            (home / name).write_text(text)
            (home / name).chmod(0o700)

        path = f"{home}/bin:{project.env['PATH']}:{Path(program('git-lfs', 'git_clients')).parent}"
        network = {"HTTPS_PROXY": forge.tunnel.url, "SSL_CERT_FILE": forge.ca_file}
        return cls(
            project.uid,
            home,
            project.directory,
            {**project.env, **network, "PATH": path, **env},
            root,
            cleanup,
        )

    def at(self, directory: str) -> Self:
        return replace(self, directory=self.home / directory)

    def seed(self, repository: Repository) -> None:
        """Make the directory a clone whose two commits have reached `main` without the gateway."""
        self.run(f"""
            git init -qb main --template=; git change first; git change second
            git remote add origin {repository.path}; git push -qu origin main
            git remote set-url origin {repository.url}""")

    def worktree(self, name: str) -> Self:
        self.run(f"git worktree add -qb {name} ~/{name} main")
        return self.at(name)

    def agent(self, script: str, options: str = "", approve: bool = False) -> Outcome:
        """Run a script under `exec`, and decide the one approval that it may wait for."""
        process = self.start("exec " + plain(f"exec 2>&1; {script}", options))

        def approvals() -> list[str]:
            return re.findall(r"/ui/approvals/(\w+)\s", process.stdout)

        wait_until("the agent ends or is held", lambda: not process.running or approvals(), 120)
        if held := approvals():
            self._decide(held[0], approve)
        return Outcome(process.wait(), process.stdout, process.stderr, bool(held))

    def _decide(self, approval: str, approve: bool) -> None:
        if approve:
            fingerprint = self.json(f"approval show {approval}")["fingerprint"]
            self.run(f"ringfence approval approve {approval} --fingerprint {fingerprint}")
        else:
            self.run(f"ringfence approval deny {approval} --reason 'not today'")

    def passes(self, script: str, options: str = "") -> Outcome:
        outcome = self.agent(script, options)
        assert outcome.code == 0 and not outcome.was_held, outcome.output + outcome.notices
        return outcome

    def is_held(self, script: str, options: str = "", approve: bool = False) -> Outcome:
        outcome = self.agent(script, options, approve)
        assert outcome.was_held and (outcome.code == 0) == approve, outcome.output + outcome.notices
        return outcome

    def fails(self, script: str, reason: str, options: str = "") -> Outcome:
        outcome = self.agent(script, options)
        assert outcome.code != 0 and not outcome.was_held, outcome.output + outcome.notices
        assert reason in outcome.output, outcome.output + outcome.notices
        return outcome

    def add_forge(self, forge: Forge, arguments: str = "") -> None:
        self.config.write_text(f'listen = "127.0.0.1:0"\n[proxy]\nurl = "{forge.tunnel.url}"\n')
        self.add(f"git {arguments} --upstream-ca-file {forge.ca_file}", forge.gateway_token)
