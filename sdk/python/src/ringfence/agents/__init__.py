"""Runs an agent as a job. Each framework has a submodule with its `AgentJob`."""

from .._common.released_names import keep_module as _keep_module
from ._common.calls import FailedCall, Refused, ToolCall, UnappliedCall, Unfinished
from ._execution.superseded import is_refusal

__all__ = ["FailedCall", "Refused", "ToolCall", "UnappliedCall", "Unfinished", "is_refusal"]

_keep_module("ringfence.agents._calls", FailedCall, Refused, ToolCall, UnappliedCall, Unfinished)
