"""Runs an agent as a job. Each framework has a submodule with its `AgentJob`."""

from ._calls import ToolCall, Unfinished

__all__ = ["ToolCall", "Unfinished"]
