"""An MCP host that can leave calls pending, cancel them and observe notifications."""

import itertools
import json
import subprocess
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness import Binaries
from harness.process import environment

RESPONSE_TIMEOUT_S = 120


class McpHost:
    """Runs one `ringfence mcp` process at a time."""

    def __init__(self, binaries: Binaries, env: Mapping[str, str], notebook: Path) -> None:
        self.notifications: list[Any] = []
        self._command = [str(binaries.ringfence), "mcp", "--notebook", str(notebook)]
        self._ids = itertools.count(1)
        self._responses: dict[int, Any] = {}
        self._received = threading.Condition()
        self.start(env)

    def start(self, env: Mapping[str, str]) -> None:
        self._server = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment(env)
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        client = {"name": "test", "version": "1"}
        self.response(
            self.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        )
        self._send(method="notifications/initialized")

    def kill(self) -> None:
        with self._server:
            self._server.kill()
            self._reader.join()

    def disconnect(self) -> int:
        """Close the server's standard input and return its exit code."""
        assert self._server.stdin
        self._server.stdin.close()
        return self._server.wait(RESPONSE_TIMEOUT_S)

    def request(self, method: str, **params: Any) -> int:
        request_id = next(self._ids)
        self._send(id=request_id, method=method, params=params)
        return request_id

    def response(self, request_id: int) -> Any:
        with self._received:
            assert self._received.wait_for(lambda: request_id in self._responses, RESPONSE_TIMEOUT_S)
        return self._responses[request_id]

    def begin(self, tool: str, /, **arguments: Any) -> int:
        """Call a tool without waiting. The tool's name is the progress token."""
        return self.request("tools/call", name=tool, arguments=arguments, _meta={"progressToken": tool})

    def cancel(self, request_id: int) -> None:
        self._send(method="notifications/cancelled", params={"requestId": request_id})

    def result(self, request_id: int) -> Any:
        response = self.response(request_id)
        assert "structuredContent" in response.get("result", {}), response
        return response["result"]["structuredContent"]

    def call(self, tool: str, /, **arguments: Any) -> Any:
        return self.result(self.begin(tool, **arguments))

    def rejection(self, tool: str, /, **arguments: Any) -> str:
        """Assert that a call fails and return the response as text."""
        response = self.response(self.begin(tool, **arguments))
        assert "error" in response or response["result"]["isError"], response
        return json.dumps(response)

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
