"""Runs `discount` from the Python guard's guide against collisions. Each price starts at 1,000 cents."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import ringfence
from discount import SHOP, URL, ann, discount  # type: ignore[import-not-found]


def create(client: httpx.Client) -> str:
    return f"/products/{client.post('/products', json={'cents': 1000}).raise_for_status().json()}"


def double_as_ann(path: str) -> None:
    ann.put(path, json={"cents": ann.get(path).json()["cents"] * 2}).raise_for_status()


def after_the_next_read(bot: httpx.Client, action: Callable[[], object]) -> None:
    def hook(response: httpx.Response) -> None:
        bot.event_hooks["response"].clear()
        action()

    bot.event_hooks["response"].append(hook)


@contextmanager
def new_run() -> Iterator[tuple[ringfence.Lease, Callable[[], httpx.Client]]]:
    with ringfence.Client() as client, client.run("collide") as run, run.lease([SHOP], wait=60) as lease:
        headers, auth = {"Authorization": "Bearer bot-token"}, ringfence.GuardAuth(lease)
        yield lease, lambda: httpx.Client(base_url=URL, headers=headers, auth=auth, timeout=60)


def read_again_after_the_edit() -> None:
    """The second read does not excuse a price that is built on the first."""
    path = create(ann)
    with new_run() as (lease, connect), connect() as bot:

        def edit_and_read() -> None:
            double_as_ann(path)
            bot.get(path)

        after_the_next_read(bot, edit_and_read)
        lease.retry_on_conflict(discount, bot, path)


def edit_after_a_create() -> None:
    with new_run() as (lease, connect), connect() as bot:
        path = create(bot)
        after_the_next_read(bot, lambda: double_as_ann(path))
        lease.retry_on_conflict(discount, bot, path)


def read_in_two_threads_before_either_writes() -> None:
    path, have_read = create(ann), threading.Barrier(2, timeout=120)
    with new_run() as (lease, connect), ThreadPoolExecutor(2) as threads:

        def work(_: int) -> None:
            with connect() as bot:
                after_the_next_read(bot, have_read.wait)
                lease.retry_on_conflict(discount, bot, path)

        list(threads.map(work, range(2)))


read_again_after_the_edit()
edit_after_a_create()
read_in_two_threads_before_either_writes()
