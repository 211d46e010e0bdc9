"""The private names of the OpenAI Agents SDK for which it has no public hook, and a check that they work."""

import copy
import weakref
from collections.abc import Callable
from typing import Any

import agents
from agents import Agent, FunctionTool, Handoff, ModelBehaviorError, function_tool, handoff

from ...errors import ConfigurationError


def retarget(wrapped: Handoff[Any, Any], wrap: Callable[[Agent[Any]], Agent[Any]]) -> None:
    """A stored run finds its current agent through this reference."""
    if wrapped._agent_ref and isinstance(target := wrapped._agent_ref(), Agent):
        wrapped._agent_ref = weakref.ref(wrap(target))


def drop_output_schema(tool: FunctionTool) -> None:
    tool.output_json_schema = tool._output_type_adapter = None


def sub_agent(tool: FunctionTool) -> object:
    return tool._agent_instance


def mcp_server(tool: FunctionTool) -> object:
    return tool._mcp_server_ref and tool._mcp_server_ref()


def runs_in_thread(tool: FunctionTool) -> bool:
    return bool(getattr(tool.on_invoke_tool, "__agents_sync_function_tool__", False))


def wrap_function(tool: FunctionTool, wrap: Callable[[Any], Any]) -> None:
    """A tool's copy has its own invoker, which turns exceptions into text. The rule must see them first."""
    invoker: Any = getattr(tool.on_invoke_tool, "_invoke", tool.on_invoke_tool)
    if hasattr(invoker, "_invoke_tool_impl"):
        invoker._invoke_tool_impl = wrap(invoker._invoke_tool_impl)
    elif mcp_server(tool):
        raise _unsupported("the invoker of an MCP tool")
    else:
        tool.on_invoke_tool = wrap(tool.on_invoke_tool)


def validate(tool: FunctionTool, function: Any, arguments: str) -> None:
    if prepare := getattr(function, "__agents_prepare_arguments__", None):
        prepare(arguments, tool.name).owner(arguments, tool.name)


def check() -> None:
    """Try each name on a sample, because a renamed one could make a failed call look successful."""

    def sample(number: int) -> None: ...

    agent = Agent[None]("sample")
    tool: Any = function_tool(sample, use_docstring_info=False)
    try:
        works = {
            "the copy of a tool": copy.copy(tool).on_invoke_tool is not tool.on_invoke_tool,
            "the marker of a synchronous tool": runs_in_thread(tool),
            "the validation of arguments": _rejects_missing_arguments(tool),
            "the output type of a tool": tool._output_type_adapter is None,
            "the server of a tool": mcp_server(tool) is None,
            "the agent of a tool": sub_agent(agent.as_tool("sample", "")) is agent,
            "the agent of a handoff": handoff(agent)._agent_ref == weakref.ref(agent),
        }
    except (AttributeError, TypeError) as error:
        raise _unsupported(f"a private name ({error})") from error
    if changed := [name for name, is_working in works.items() if not is_working]:
        raise _unsupported(", ".join(changed))


def _rejects_missing_arguments(tool: Any) -> bool:
    try:
        validate(tool, tool.on_invoke_tool._invoke_tool_impl, "{}")
    except ModelBehaviorError:
        return True
    return False


def _unsupported(what: str) -> ConfigurationError:
    return ConfigurationError(
        f"openai-agents {agents.__version__} has changed {what}, so the job cannot wrap its tools; upgrade "
        "ringfence, or install openai-agents 0.30"
    )
