"""What run-once knows about agent and task frameworks. It imports none of them."""

import re
from typing import Annotated, Any, get_args, get_origin

from .hints import PRIMITIVES, class_of, lineage, members

# Each describes one delivery of a call, and differs in the next delivery of the same call.
_CONTEXTS = {
    "agents.RunContextWrapper",
    "celery.Task",
    "fastmcp.Context",
    "langchain_core.BaseCallbackManager",
    "langchain_core.BaseRunManager",
    "langchain_core.InjectedToolCallId",
    "langchain_core.RunnableConfig",
    "langchain_core._DirectlyInjectedToolArg",
    "langgraph.BaseStore",
    "langgraph.InjectedState",
    "langgraph.InjectedStore",
    "langgraph.Runtime",
    "langgraph.ToolRuntime",
    "mcp.Context",
    "mcp.RequestContext",
    "mcp.ServerRequestContext",
    "pydantic_ai.RunContext",
}
# The values of these are plain, and their names may be imported only for type checkers.
_PLAIN_CONTEXTS = re.compile(r"\b(RunnableConfig|StreamWriter|Injected(State|Store|ToolCallId))\b")


def is_context(value: Any) -> bool:
    """Return whether a value is a framework's context."""
    return type(value) not in PRIMITIVES and not _CONTEXTS.isdisjoint(lineage(value.__class__))


def declares_context(annotation: Any, hint: Any) -> bool:
    """Return whether a parameter receives a framework's context. `hint` is the evaluated `annotation`."""
    if isinstance(annotation, str) and _PLAIN_CONTEXTS.search(annotation):
        return True
    return hint not in PRIMITIVES and not _CONTEXTS.isdisjoint(_declared(hint))


def is_injected(hint: Any) -> bool:
    """Return whether the application supplies a LangChain tool's argument, which can be data or a handle."""
    return "langchain_core.InjectedToolArg" in _declared(hint)


def _declared(hint: Any) -> set[str]:
    kinds = [class_of(member) for member in members(hint)]
    for part in (hint, *(get_args(hint) if type(None) in get_args(hint) else ())):
        if get_origin(part) is Annotated:
            kinds += [each if isinstance(each, type) else type(each) for each in get_args(part)[1:]]
    return {name for kind in kinds for name in lineage(kind)}
