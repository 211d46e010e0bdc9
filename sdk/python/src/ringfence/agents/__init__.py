"""Runs an agent as a job. Each framework has a submodule with its `AgentJob`."""

from ._common.calls import FailedCall, Refused, ToolCall, UnappliedCall, Unfinished

__all__ = ["FailedCall", "Refused", "ToolCall", "UnappliedCall", "Unfinished"]
