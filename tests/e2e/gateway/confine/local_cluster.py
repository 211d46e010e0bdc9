"""`ringfence up --gateway` in a user's project, in front of a mock."""

import json
from contextlib import closing

from gateway.presets.exec_support import SITE, api_config
from gateway.real.support import wait_ready
from harness.gateway import MockUpstream

from .account import Account

SECRET = "first-upstream-secret"
GATED = f"{SITE}/gated/files"


class LocalCluster:
    """The project has `ringfence-data` and `gateway.toml`. The upstream's secret is in the home directory."""

    def __init__(self, owner: Account) -> None:
        self.owner, self.secret = owner, owner.home / "secret"
        self.data = owner.directory / "ringfence-data"
        self.upstream = owner.cleanup.enter_context(closing(MockUpstream()))
        config = api_config(self.upstream.url).replace('"secret"', f'"{self.secret}"')
        owner.write(self.secret, SECRET)
        owner.write("gateway.toml", f'listen = "127.0.0.1:0"\n{config}')
        process = owner.start("exec ringfence up --nodes 1 --port 0 --gateway gateway.toml")
        owner.cleanup.callback(process.stop)
        wait_ready(process, lambda: "ready" in process.stdout and (self.data / "gateway.url").exists())
        owner.write("policy.yaml", "rules: [{scope: gated/**, approval: per_operation}]")
        owner.run(f"ringfence policy put policy.yaml --if-match 0 --cluster-dir {self.data}")

    @property
    def tokens(self) -> dict[str, str]:
        return dict(json.loads((self.data / "cluster.json").read_text())["tokens"])

    def approve_command(self) -> str:
        """Return the command that approves the only pending request."""
        listed = self.owner.run(
            f"ringfence approval list --state pending --output json --cluster-dir {self.data}"
        )
        [approval] = json.loads(listed)["items"]
        return f"ringfence approval approve {approval['id']} --fingerprint {approval['fingerprint']}"
