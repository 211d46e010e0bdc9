"""Each agent framework accepts a run-once function as a tool. The second call only replays."""

import ringfence
from agents import function_tool
from langgraph.prebuilt import ToolNode
from pydantic_ai import Tool

client = ringfence.Client()


@client.once("pager/on-call", "page", slot="{alert}")
def page_on_call(alert: str) -> str:
    """Page the on-call engineer about an alert."""
    print(f"paging about {alert}")
    return "paged on-call"


for_langgraph = ToolNode([page_on_call])
for_pydantic_ai = Tool(page_on_call)
for_openai = function_tool(page_on_call, failure_error_function=None)

page_on_call("alert-1")
page_on_call("alert-1")

# Output:
# paging about alert-1
