"""The running step, for the agents."""

from .._lease.step_context import CURRENT_STEP, current_step

__all__ = ["CURRENT_STEP", "current_step"]
