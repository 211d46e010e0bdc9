"""A raw host of `ringfence mcp`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness import Binaries
from leases.holders.mcp_host import McpHost

from .hosts import MODERN_META


class Relay(McpHost):
    def __init__(self, binaries: Binaries, env: Mapping[str, str], args: list[str], modern: bool) -> None:
        self.args, self.modern = args, modern
        super().__init__(binaries, env, Path())

    def start(self, env: Mapping[str, str]) -> None:
        self._command[2:] = self.args
        super().start(env)

    def request(self, method: str, **params: Any) -> int:
        if self.modern:
            method, params = ("server/discover", {}) if method == "initialize" else (method, params)
            params["_meta"] = MODERN_META | params.get("_meta", {})
        return super().request(method, **params)

    def _send(self, **message: Any) -> None:
        if not (self.modern and message["method"] == "notifications/initialized"):
            super()._send(**message)

    @property
    def greeting(self) -> Any:
        """The result of `initialize` or `server/discover`."""
        return self.response(1)["result"]

    def received(self, method: str) -> list[Any]:
        """Return the parameters of each notification with this method."""
        return [each.get("params", {}) for each in self.notifications if each["method"] == method]

    def listing(self) -> Any:
        return self.response(self.request("tools/list"))

    def names(self) -> list[str]:
        return [each["name"] for each in self.listing()["result"]["tools"]]

    def use(self, name: str, /, **arguments: Any) -> Any:
        return self.response(self.begin(name, **arguments))

    def stop(self, number: int) -> int:
        self._server.send_signal(number)
        return self._server.wait(20)

    def close(self) -> None:
        self.kill()
