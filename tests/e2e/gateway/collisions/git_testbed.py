"""A repository that `git http-backend` serves."""

from contextlib import closing

import pytest

from ..presets.git_servers import ENV, GIT, HOST, OWNER, HttpBackend, basic
from ..real.support import run_client
from .actors import Actors, free_discards
from .rows import Case
from .runner import named_command, succeeded

CLONE = "git clone -q $URL work"
# `git change NAME` commits a new file, with its name as the message.
CONFIG = """
[alias]
change = "!f() { echo $1 >$1 && git add $1 && git commit -qm $1; }; f"
"""


class Repository(Actors):
    """`$URL` is its address. The branches `main` and `topic` and the tag `v1` start at its second commit."""

    def __init__(
        self,
        request: pytest.FixtureRequest,
        case: Case = Case.RUN,
        protocol: int = 2,
        object_format: str = "sha1",
    ) -> None:
        super().__init__(request, case)
        if not self.tenant.admin.call("GET", "/v1/policies")["rules"]:
            self.tenant.set_rules(free_discards("code"))
        self.server = HttpBackend(self.directory / "server")
        request.getfixturevalue("cleanup").enter_context(closing(self.server))
        self.name = f"{OWNER}/app.git"
        self.path = self.server.root / self.name
        self.upstream = f"""
            [upstreams.code]
            preset = "git"
            url = "{self.server.url}"
            hosts = ["{HOST}"]
            auth = {{ type = "basic", username = "{OWNER}", secret_file = "secret" }}"""
        self.secret = self.server.password
        self.files = {".gitconfig": f"{CONFIG}[protocol]\nversion = {protocol}\n"}
        self.env = ENV | {"URL": f"https://{HOST}/{self.name}"}
        self.direct_env = {
            "URL": f"{self.server.url}/{self.name}",
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": "http.extraHeader",
            "GIT_CONFIG_VALUE_0": f"Authorization: {basic(self.secret)}",
        }
        self.direct().run(f"""
            git init -b main --object-format={object_format} work; cd work
            git change first; git change second; git branch topic; git tag -m v1 v1
            git clone --bare . {self.path}""")

    def inspect(self, *args: str) -> str:
        """Run git in the server's own directory."""
        return succeeded(run_client(self.path, GIT, *args, **ENV)).strip()

    def history(self, ref: str = "main") -> list[str]:
        """Return the subjects of a ref's commits, which are none if it is missing."""
        return self.inspect("log", "--format=%s", "--ignore-missing", ref, "--").splitlines()

    def rival_pushes(self, refspec: str = "main") -> None:
        self.rival.run(f"{CLONE}; cd work; git change theirs; git push origin {refspec}")

    def writes_sent(self) -> int:
        return sum(path.endswith("/git-receive-pack") for path, _ in self.server.requests)

    def own_requests(self) -> int:
        """Count the requests that the gateway made by itself."""
        return sum("ringfence" in headers.get("user-agent", "") for _, headers in self.server.requests)

    def read_again(self, rejection: str) -> None:
        self.agent.run(f"cd work; {named_command(rejection, 'git')}")
