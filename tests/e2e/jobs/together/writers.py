"""Each writer lowers a price by 10%, as its guide teaches. The argument is the directory of the build."""

import gc
import json
import re
from pathlib import Path

import httpx
import ringfence
from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import FunctionModel
from ringfence.agents.pydantic_ai import AgentJob

from . import position_writers
from .clients import connect, exec_arguments, lowered, run_program
from .workers import TIMEOUT_S, Task, serve

MAX_READS = 20
# The writers without attempt numbers are replaced only when their lease expires.
SHORT_TTL_S = 8


def checked(response: httpx.Response) -> httpx.Response:
    print(response.request.method, response.status_code, response.text)
    return response.raise_for_status()


def step(task: Task) -> None:
    def discount() -> None:
        for _ in range(MAX_READS):
            read = checked(shop.get(task.url))
            price = {"cents": lowered(read.json()["cents"])}
            try:
                response = shop.put(task.url, json=price, headers={"If-Match": read.headers["ETag"]})
            except ringfence.AlreadyWritten:
                return
            if response.status_code != 412:
                break
        checked(response)

    with ringfence.Client().take(task.job, attempt=task.attempt, ttl=TIMEOUT_S) as job:
        shop = connect(task, job)
        job.step("discount", discount)


def next_part(result: str) -> ToolCallPart | TextPart:
    """Stand in for a model that does what the last result asks for."""
    if price := re.search(r"It costs (\d+)", result):
        return ToolCallPart("set_price", {"cents": lowered(int(price[1]))})
    if re.search(r"(?i)\bread \S+ again|read what it depends on|read each one|^$", result):
        return ToolCallPart("get_price", {})
    if call := re.search(r"(?s)same arguments.*\* set_price (\{.*\})", result):
        return ToolCallPart("set_price", json.loads(call[1]))
    return TextPart("Done.")


def agent(task: Task) -> None:
    def get_price() -> str:
        return f"It costs {checked(shop.get(task.url)).json()['cents']} cents."

    def set_price(cents: int) -> str:
        return shop.put(task.url, json={"cents": cents}).text

    def reply(messages: list[ModelMessage], _: object) -> ModelResponse:
        result = "".join(str(part.content) for part in messages[-1].parts if isinstance(part, ToolReturnPart))
        print(result)
        return ModelResponse([next_part(result)])

    with ringfence.Client().take(task.job, attempt=task.attempt, ttl=TIMEOUT_S) as lease:
        shop, job = connect(task, lease), AgentJob(lease, reads=["get_price"], guarded=True)
        pricing = Agent(FunctionModel(reply), tools=[get_price, set_price], capabilities=[job.capability])
        job.finish(pricing.run_sync("Lower the price."))


def once(task: Task) -> None:
    """Needs no job. `task.job` is the name of its runs, and its slot."""
    with ringfence.Client().run(task.job) as run:
        shop = connect(task, run)

        @run.once(
            f"product/{task.product}",
            "edit",
            slot=task.job,
            command=lambda cents, **_: {"cents": cents},
            expected_version="{version}",
            idempotent=True,
            ttl=SHORT_TTL_S,
        )
        def set_price(cents: int, version: str) -> None:
            response = shop.put(task.url, json={"cents": cents})
            if response.status_code == 412:
                raise ringfence.NoEffect(f"version {version} is stale")
            checked(response)

        # A repeated call must have the same arguments, as it does if a queue delivers them.
        message = Path(task.log).with_name("arguments.json")
        for _ in range(MAX_READS):
            if not message.exists():
                read = checked(shop.get(task.url))
                version = read.headers["ETag"].strip('"')
                message.write_text(json.dumps([lowered(read.json()["cents"]), version]))
            try:
                return set_price(*json.loads(message.read_text()))
            except ringfence.NoEffect:
                message.unlink()
        raise RuntimeError("every write was stale")


def command(task: Task) -> None:
    script = [str(Path(__file__).with_name("discount.sh")), task.url]
    run_program("ringfence", *exec_arguments(task), "sh", *script)


def rust_step(task: Task) -> None:
    run_program("examples/shop", "work", task.job, task.url, f"--ttl={SHORT_TTL_S}")


if __name__ == "__main__":
    # Load what these libraries import on first use, so that no worker has to.
    httpx.Client().close()
    Agent(FunctionModel(lambda *_: ModelResponse([TextPart("")])), tools=[lowered])
    gc.freeze()
    serve(
        {"step": step, "agent": agent, "once": once, "exec": command, "rust": rust_step}
        | position_writers.WRITERS
    )
