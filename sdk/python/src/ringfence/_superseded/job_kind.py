"""Lets a queue integration find out whether a job has a history, without taking it."""

from typing import TYPE_CHECKING

from ..errors import NotFound

if TYPE_CHECKING:
    from .._client import AsyncClient, Client


def has_history(client: "Client", assignment: str) -> bool:
    try:
        return bool(client.get_job(assignment)["strict"])
    except NotFound:  # A node without this route keeps no histories.
        return False


async def has_history_async(client: "AsyncClient", assignment: str) -> bool:
    try:
        return bool((await client.get_job(assignment))["strict"])
    except NotFound:
        return False
