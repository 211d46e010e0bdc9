"""MCP hosts: the official Python client, and a raw one for tests in which the exact bytes matter."""

import itertools
import json
import socket
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import httpx
from anyio.from_thread import BlockingPortal, start_blocking_portal

from harness import wait_until
from harness.api import HTTP

from .mock_server import ACKNOWLEDGED, LEGACY, LISTEN, MODERN, VERSION_KEY

OK = "ok"
TOOL_ERROR = "isError"
MODERN_META = {VERSION_KEY: MODERN, "io.modelcontextprotocol/clientCapabilities": {}}


def until_settled(call: Callable[[], Any]) -> Any:
    """Call again while the gateway advises that, as it does if a busy machine misses a short `reply_ms`."""

    def attempt() -> Any:
        response = call()
        meta = response.get("result", response).get("_meta", {})
        return meta.get("ringfence/error") != "operation_in_progress" and response

    return wait_until("the call is no longer in progress", attempt)


def code(response: Any) -> Any:
    """Return OK, TOOL_ERROR, the code of a JSON-RPC error, or the code of the gateway's own result."""
    if "error" in response:
        return response["error"]["code"]
    result = response["result"]
    if error := result.get("_meta", {}).get("ringfence/error"):
        assert result["isError"] and len(result["content"]) == 1 and "structuredContent" not in result
        return error
    return TOOL_ERROR if result.get("isError") else OK


def text(response: Any) -> Any:
    return response["error"]["message"] if "error" in response else response["result"]["content"][0]["text"]


def messages(response: httpx.Response) -> list[Any]:
    if response.headers["content-type"] != "text/event-stream":
        return [response.json()]
    return [json.loads(line[5:]) for line in response.text.split("\n") if line.startswith("data:")]


def events(response: httpx.Response, timeout_s: float = 40) -> Iterator[Any]:
    # Keep-alive comments would put off the client's own timeout forever.
    deadline = time.monotonic() + timeout_s
    for line in response.iter_lines():
        assert time.monotonic() < deadline, "the stream is still open"
        if line.startswith("data:"):
            yield json.loads(line[5:])


@dataclass(frozen=True)
class RawHost:
    """Sends exactly the requests that a test makes, and returns whole JSON-RPC messages."""

    url: str
    token: str
    modern: bool = False
    session: str = ""
    ids: Iterator[int] = field(default_factory=lambda: itertools.count(1))

    @property
    def headers(self) -> dict[str, str]:
        return {
            "Authorization": f"Bearer {self.token}",
            "Content-Type": "application/json",
            "Accept": "application/json, text/event-stream",
            **({"Mcp-Session-Id": self.session} if self.session else {}),
        }

    def mirrors(self, message: Any) -> dict[str, str]:
        """Return the headers in which a modern host repeats parts of a request."""
        if not (self.modern and isinstance(message, dict) and "id" in message):
            return {}
        params = message["params"]
        name = {"Mcp-Name": params["name"]} if "name" in params else {}
        version = params.get("_meta", {}).get(VERSION_KEY, MODERN)
        return {"MCP-Protocol-Version": version, "Mcp-Method": message["method"], **name}

    def post(self, body: Any, headers: Mapping[str, str] | None = None) -> httpx.Response:
        """Send text as is, and anything else as JSON."""
        content = body if isinstance(body, str | bytes) else json.dumps(body)
        headers = {**self.headers, **self.mirrors(body), **(headers or {})}
        return HTTP.post(self.url, content=content, headers=headers, timeout=60)

    @contextmanager
    def listen(self) -> Iterator[Iterator[Any]]:
        """Open the stream for changes of the tools, and yield its messages after any acknowledgment."""
        request = self.message(LISTEN, notifications={"toolsListChanged": True}) if self.modern else None
        method, headers = "POST" if request else "GET", self.headers | self.mirrors(request)
        with HTTP.stream(method, self.url, json=request, headers=headers, timeout=30) as response:
            assert response.headers["content-type"] == "text/event-stream", response.read()
            stream = events(response)
            assert not request or next(stream)["method"] == ACKNOWLEDGED
            yield stream

    def message(self, method: str, **params: Any) -> Any:
        if self.modern:
            params["_meta"] = MODERN_META | params.get("_meta", {})
        return {"jsonrpc": "2.0", "id": next(self.ids), "method": method, "params": params}

    def send(self, message: Any) -> Any:
        return messages(self.post(message))[-1]

    def request(self, method: str, **params: Any) -> Any:
        return self.send(self.message(method, **params))

    def initialized(self) -> "RawHost":
        client = {"name": "test", "version": "1"}
        message = self.message("initialize", protocolVersion=LEGACY, capabilities={}, clientInfo=client)
        return replace(self, session=self.post(message).headers["mcp-session-id"])

    def tools(self) -> dict[str, Any]:
        return {tool["name"]: tool for tool in self.request("tools/list")["result"]["tools"]}

    def tool_call(self, tool: str, /, **arguments: Any) -> Any:
        """Return a call without sending it."""
        return self.message("tools/call", name=tool, arguments=arguments)

    def call(self, tool: str, /, **arguments: Any) -> Any:
        return self.send(self.tool_call(tool, **arguments))

    def call_raw(self, tool: str, arguments: str) -> httpx.Response:
        """Call a tool with arguments that are JSON text, always with the ID 0."""
        message = self.message("tools/call", name=tool, arguments="ARGUMENTS") | {"id": 0}
        return self.post(json.dumps(message).replace('"ARGUMENTS"', arguments), self.mirrors(message))

    def cancel(self, request: Any) -> None:
        params = {"requestId": request["id"]}
        response = self.post({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": params})
        assert response.status_code == 202, response.text

    def begin(self, message: Any) -> socket.socket:
        """Send a message without waiting for its response."""
        url, body = httpx.URL(self.url), json.dumps(message)
        headers = {
            "Host": url.netloc.decode(),
            "Content-Length": len(body),
            **self.headers,
            **self.mirrors(message),
        }
        lines = [f"POST {url.path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
        connection = socket.create_connection((url.host, url.port), timeout=30)
        connection.sendall("\r\n".join([*lines, "", body]).encode())
        return connection


@dataclass(frozen=True)
class SdkHost:
    """The official client, with blocking methods that return the same shapes as `RawHost`."""

    portal: BlockingPortal
    client: Any

    def tools(self) -> dict[str, Any]:
        return {tool.name: wire_form(tool) for tool in self.portal.call(self.client.list_tools).tools}

    def call(self, tool: str, /, **arguments: Any) -> Any:
        return self.call_with(tool, arguments)

    def call_with(
        self, tool: str, arguments: Any, timeout_s: float = 60, progress: list[Any] | None = None
    ) -> Any:
        """Call a tool. `progress` receives the value, the total and the message of each notification."""
        from mcp import MCPError

        async def note(*notification: Any) -> None:
            assert progress is not None
            progress.append(notification)

        call = partial(self.client.call_tool, tool, arguments, timeout_s, None if progress is None else note)
        try:
            return {"result": wire_form(self.portal.call(call))}
        except MCPError as error:
            return {"error": wire_form(error.error)}


def wire_form(model: Any) -> Any:
    return model.model_dump(mode="json", by_alias=True, exclude_none=True)


@contextmanager
def sdk_host(
    server: str | list[str], token: str = "", *, modern: bool = False, env: Mapping[str, str] | None = None
) -> Iterator[SdkHost]:
    """Connect to a URL, or start a command."""
    # The import takes two seconds, which the collection of the tests should not cost.
    import httpx2
    from mcp import Client, StdioServerParameters
    from mcp.client.streamable_http import streamable_http_client

    @asynccontextmanager
    async def connect() -> AsyncIterator[Client]:
        async with AsyncExitStack() as stack:
            target: Any
            if isinstance(server, str):
                headers = {"Authorization": f"Bearer {token}"} if token else {}
                http = httpx2.AsyncClient(headers=headers, timeout=60, trust_env=False)
                target = streamable_http_client(server, http_client=await stack.enter_async_context(http))
            else:
                target = StdioServerParameters(command=server[0], args=server[1:], env=dict(env or {}))
            mode = "auto" if modern else "legacy"
            client = await stack.enter_async_context(Client(target, mode=mode, cache=None))
            assert client.protocol_version == (MODERN if modern else LEGACY)
            yield client

    with start_blocking_portal() as portal:
        connection = portal.wrap_async_context_manager(connect())
        client = connection.__enter__()
        try:
            yield SdkHost(portal, client)
        finally:
            # Passing a test's failure in would wrap it in exception groups.
            connection.__exit__(None, None, None)
