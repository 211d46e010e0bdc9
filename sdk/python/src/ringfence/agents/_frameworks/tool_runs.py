"""Notices the tools that LangChain runs, because a reviewer's answer looks exactly like a tool's result."""

import weakref
from contextvars import ContextVar
from typing import Any

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.tracers.context import register_configure_hook


class ToolRuns:
    """Records the runs in the context that creates it, and in the tasks and threads that inherit that."""

    def __init__(self) -> None:
        self.has_seen_graph = False
        self.calls: set[tuple[str, str | None]] = set()
        _HANDLER.set(_Handler(self))

    def may_include(self, tool: str, call_id: str) -> bool:
        """A node that passes only the arguments to a tool leaves that run without an ID."""
        return not self.calls.isdisjoint({(tool, call_id), (tool, None)})


class _Handler(BaseCallbackHandler):
    run_inline = ignore_llm = ignore_chat_model = True

    def __init__(self, runs: ToolRuns) -> None:
        # The context keeps the handler after the job has ended.
        self._runs = weakref.ref(runs)

    def on_chain_start(self, *_: Any, **__: Any) -> None:
        if runs := self._runs():
            runs.has_seen_graph = True

    def on_tool_start(self, serialized: dict[str, Any], *_: Any, **details: Any) -> None:
        if runs := self._runs():
            runs.calls.add((serialized["name"], details.get("tool_call_id")))


_HANDLER: ContextVar[BaseCallbackHandler | None] = ContextVar("ringfence_tool_runs", default=None)
register_configure_hook(_HANDLER, inheritable=False)
