"""Runs an agent as a job. Each framework has a submodule with its `AgentJob`."""

from ._calls import FailedCall, Refused, ToolCall, UnappliedCall, Unfinished
from ._superseded import is_refusal

__all__ = ["FailedCall", "Refused", "ToolCall", "UnappliedCall", "Unfinished", "is_refusal"]
