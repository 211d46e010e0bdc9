"""Writers for a service with read positions. Each lowers a price by 10%, and redoes that once after a 412.

They print `Written:` and the status of each write, which shows a needless conflict that the rows would hide.
"""

import asyncio
import os
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import ringfence
from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import FunctionModel
from ringfence.agents.pydantic_ai import AgentJob

from .clients import connect, exec_arguments, lowered, run_program
from .workers import TIMEOUT_S, Task

POSITION = "Ringfence-Read-Position"


def price_in(text: str) -> int:
    [cents] = re.findall(r'"cents": ?(\d+)', text)
    return int(cents)


def report(response: httpx.Response) -> httpx.Response:
    print("Written:", response.status_code, response.text)
    return response


def step(task: Task) -> None:
    def discount() -> None:
        for url in task.read_urls:
            read = shop.get(url).raise_for_status()
            headers = (
                {"If-Match": read.headers["ETag"]} if task.sends_etag else {POSITION: read.headers[POSITION]}
            )
            response = report(
                shop.put(task.url, json={"cents": lowered(price_in(read.text))}, headers=headers)
            )
            if response.status_code != 412:
                break
        response.raise_for_status()

    with ringfence.Client().take(task.job, ttl=TIMEOUT_S) as job:
        shop = connect(task, job)
        for number in range(task.rounds):
            job.step(f"discount-{number}", discount)


def next_part(result: str, unread: Iterator[str]) -> ToolCallPart | TextPart:
    """Stand in for a model that reads at the start of a message, and again if it is told to."""
    if result.startswith("It costs"):
        return ToolCallPart("set_price", {"cents": lowered(price_in(result))})
    if not result.startswith("Saved") and (url := next(unread, None)):
        return ToolCallPart("get_price", {"url": url})
    return TextPart("Done.")


def answer(task: Task, lease: ringfence.TakenLease, history: list[ModelMessage]) -> list[ModelMessage]:
    """Handle one message of a chat, and return the conversation."""
    shop, unread = connect(task, lease), iter(task.read_urls)

    def get_price(url: str) -> str:
        return f"It costs {shop.get(url).raise_for_status().text}"

    def set_price(cents: int) -> str:
        response = report(shop.put(task.url, json={"cents": cents}))
        return "Saved" if response.is_success else response.text

    def reply(messages: list[ModelMessage], _: object) -> ModelResponse:
        result = "".join(str(part.content) for part in messages[-1].parts if isinstance(part, ToolReturnPart))
        print(result)
        return ModelResponse([next_part(result, unread)])

    job = AgentJob(lease, reads=["get_price"], guarded=True)
    pricing = Agent(FunctionModel(reply), tools=[get_price, set_price], capabilities=[job.capability])
    result = pricing.run_sync("Lower the price.", message_history=history)
    job.finish(result)
    return result.all_messages()


def agent(task: Task) -> None:
    """Each round is a message of one chat, with a job of its own."""
    client, history = ringfence.Client(), list[ModelMessage]()
    for number in range(task.rounds):
        resource = f"catalog/product/{task.product}"
        job = client.assign_job(f"{task.job}-{number}", resource) if number else task.job
        with client.take(job, ttl=TIMEOUT_S) as lease:
            history = answer(task, lease, history)


def command(task: Task) -> None:
    first, direct = task.read_urls
    script = [str(Path(__file__).with_name("reprice.sh")), str(task.rounds), first, task.url, direct]
    run_program("ringfence", *exec_arguments(task), "sh", *script)


async def host(task: Task) -> None:
    """Start an MCP server under `exec` in the job, and call its tools."""
    # At the top, this import would cost every test a second.
    from mcp import ClientSession, StdioServerParameters, stdio_client

    arguments = [*exec_arguments(task), sys.executable, str(Path(__file__).with_name("catalog_server.py"))]
    server = StdioServerParameters(
        command=str(Path(sys.argv[1], "ringfence")), args=arguments, env=dict(os.environ)
    )
    async with stdio_client(server) as streams, ClientSession(*streams) as session:
        await session.initialize()

        async def call(tool: str, **arguments: object) -> str:
            result: Any = await session.call_tool(tool, arguments)
            return str(result.content[0].text)

        for _ in range(task.rounds):
            for url in task.read_urls:
                cents = lowered(price_in(await call("read", url=url)))
                print("Written:", result := await call("write", url=task.url, cents=cents))
                if not result.startswith("412"):
                    break


WRITERS: dict[str, Callable[[Task], None]] = {
    "position_step": step,
    "position_agent": agent,
    "position_exec": command,
    "position_mcp": lambda task: asyncio.run(host(task)),
}
