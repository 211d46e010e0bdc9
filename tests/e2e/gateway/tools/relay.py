"""A raw host of `ringfence mcp`, which can leave calls pending, cancel them and observe notifications."""

import itertools
import json
import subprocess
import threading
from collections.abc import Mapping
from typing import Any

from harness import Binaries
from harness.process import environment

from .hosts import MODERN_META

RESPONSE_TIMEOUT_S = 120


class Relay:
    def __init__(self, binaries: Binaries, env: Mapping[str, str], args: list[str], modern: bool) -> None:
        self.args, self.modern = args, modern
        self.notifications: list[Any] = []
        self._ids = itertools.count(1)
        self._responses: dict[int, Any] = {}
        self._received = threading.Condition()
        command = [str(binaries.ringfence), "mcp", *args]
        self._server = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment(env)
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        self._greet()

    def _greet(self) -> None:
        if self.modern:
            self.response(self.request("server/discover"))
            return
        client = {"name": "test", "version": "1"}
        self.response(
            self.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        )
        self._send(method="notifications/initialized")

    def request(self, method: str, **params: Any) -> int:
        if self.modern:
            params["_meta"] = MODERN_META | params.get("_meta", {})
        request_id = next(self._ids)
        self._send(id=request_id, method=method, params=params)
        return request_id

    def response(self, request_id: int) -> Any:
        with self._received:
            assert self._received.wait_for(lambda: request_id in self._responses, RESPONSE_TIMEOUT_S)
        return self._responses[request_id]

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

    def begin(self, tool: str, /, **arguments: Any) -> int:
        """Call a tool without waiting. The tool's name is the progress token."""
        return self.request("tools/call", name=tool, arguments=arguments, _meta={"progressToken": tool})

    def use(self, name: str, /, **arguments: Any) -> Any:
        return self.response(self.begin(name, **arguments))

    def cancel(self, request_id: int) -> None:
        self._send(method="notifications/cancelled", params={"requestId": request_id})

    def disconnect(self) -> int:
        """Close the relay's standard input and return its exit code."""
        assert self._server.stdin
        self._server.stdin.close()
        return self._server.wait(RESPONSE_TIMEOUT_S)

    def stop(self, number: int) -> int:
        self._server.send_signal(number)
        return self._server.wait(20)

    def close(self) -> None:
        with self._server:
            self._server.kill()
            self._reader.join()

    def _send(self, **message: Any) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self._server.stdin, flush=True)

    def _read(self) -> None:
        for message in map(json.loads, self._server.stdout or ()):
            with self._received:
                if "method" in message:
                    self.notifications.append(message)
                else:
                    self._responses[message["id"]] = message
                self._received.notify_all()
