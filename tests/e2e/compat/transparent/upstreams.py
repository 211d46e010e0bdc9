"""The mock servers behind a transparent gateway, and its configuration."""

import json
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path

from gateway.presets.git_servers import HttpBackend
from gateway.tools.support import Mock
from gateway.undo.stores import Branches, Documents, Store
from harness import Binaries, Cluster
from harness.gateway import Gateway

from ..network import route_hosts
from ..shop import SECRETS, Shop
from .presets import PRESETS, SECRET_FILES

# The fixtures pin the digest of `write`, so its definition must not change.
TOOLS = [
    {"name": "read", "inputSchema": {"type": "object"}},
    {
        "name": "write",
        "title": "Write a note",
        "description": "Replaces a note, such as größer.txt.",
        "inputSchema": {
            "type": "object",
            "properties": {"path": {"type": "string"}, "amount": {"type": "number", "maximum": 1e3}},
        },
        "annotations": {"destructiveHint": True},
        "_meta": {"build": 1},
    },
]


def preset_config(binaries: Binaries, preset: str, *options: str) -> str:
    url = f"http://{PRESETS[preset]}.test"
    return binaries.cli("gateway", "init", "--preset", preset, "--upstream-url", url, *options).stdout


class Upstreams:
    """An MCP server, a wiki, a git server, and one `Shop` that stands in for every other upstream."""

    def __init__(self, cluster: Cluster, stack: ExitStack, directory: Path | None = None) -> None:
        self._directory = directory or cluster.directory
        self.shop = stack.enter_context(closing(Shop()))
        self.notes = stack.enter_context(closing(Mock(self._directory / "notes", "json legacy", tools=TOOLS)))
        self._cluster, self._stack = cluster, stack
        # The histories whose objects are in `stores`.
        self.written_prefixes: set[str] = set()

    @cached_property
    def stores(self) -> dict[str, Store]:
        """The upstreams whose objects change with each write."""
        return {"wiki": Documents(self._stack), "forge": Branches(self._stack, self._directory)}

    @property
    def sessions(self) -> set[str]:
        """The open sessions of the MCP server."""
        assert self.notes.http
        return self.notes.http.sessions

    def new_config(self, tenant: str = "default") -> str:
        """Return a configuration with the presets and the tool digest that the cluster's build prints."""
        binaries, config = self._cluster.binaries, Path(__file__).with_name("gateway.toml").read_text()
        for preset in PRESETS:
            text = preset_config(binaries, preset)
            config += text[text.index("\n[upstreams.") :]
        file = self.gateway("unpinned", config, tenant).config_file
        tools = binaries.cli("gateway", "tools", "notes", "--config", file, "--output", "json").stdout
        [digest] = (tool["digest"] for tool in json.loads(tools) if tool["name"] == "write")
        return config.replace("tools.write = {", f'tools.write = {{ digest = "{digest}",')

    def gateway(self, name: str, config: str, tenant: str = "default") -> Gateway:
        """Return a replica that is not yet started."""
        assert self.notes.http
        files = dict.fromkeys(["docs.secret", *SECRET_FILES], SECRETS["shop.token"])
        gateway = Gateway(self._directory / name, self._cluster, "", files, tenant)
        ports = {
            f"{host}.test:80": self.shop.port for host in ("docs", "gated", "guarded", *PRESETS.values())
        }
        if "[upstreams.forge]" in config:
            gateway.write_file("forge.secret", HttpBackend.password)
            ports |= {f"{host}.test:80": store.relay.port for host, store in self.stores.items()}
        proxy = route_hosts(gateway, ports | {"notes.test:80": self.notes.http.server_port}, self._stack)
        gateway.configure(f"{config}\n{proxy}")
        gateway.env |= self._cluster.nodes[0].env
        self._stack.callback(gateway.kill)
        return gateway
