"""Runs `update` from the Python guard's guide against collisions. Each writer adds its digit to a price."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import ringfence
from discount import SHOP, URL, ann, update  # type: ignore[import-not-found]

ANN, BOT, SECOND = 1, 10, 100


def create(client: httpx.Client) -> str:
    return f"/products/{client.post('/products', json={'cents': 0}).raise_for_status().json()}"


def edit_as_ann(path: str) -> None:
    ann.put(path, json={"cents": ann.get(path).json()["cents"] + ANN}).raise_for_status()


def adding(digit: int, *meanwhile: Callable[[], object]) -> Callable[[int, object], int]:
    """Return a `decide` whose calls first run these actions, one each."""
    actions = list(meanwhile)

    def decide(cents: int, rereads: object) -> int:
        if actions:
            actions.pop(0)()
        return cents + digit

    return decide


@contextmanager
def new_run() -> Iterator[httpx.Client]:
    with ringfence.Client() as client, client.run("collide") as run, run.lease([SHOP], wait=60) as lease:
        headers, auth = {"Authorization": "Bearer bot-token"}, ringfence.GuardAuth(lease)
        with httpx.Client(base_url=URL, headers=headers, auth=auth, timeout=60) as bot:
            yield bot


def read_after_the_edit(other: str | None) -> None:
    """Without `other`, the agent reads the product itself again."""
    path = create(ann)
    with new_run() as bot:

        def collide() -> None:
            edit_as_ann(path)
            bot.get(other or path).raise_for_status()

        update(bot, path, adding(BOT, collide))


def edit_after_a_create() -> None:
    with new_run() as bot:
        path = create(bot)
        update(bot, path, adding(BOT, lambda: edit_as_ann(path)))


def save_an_old_copy_in_a_second_thread(has_edit: bool) -> None:
    path, has_read, may_save = create(ann), threading.Event(), threading.Event()

    def wait() -> None:
        has_read.set()
        assert may_save.wait(120)

    with new_run() as bot, ThreadPoolExecutor(1) as thread:
        second = thread.submit(update, bot, path, adding(SECOND, wait))
        assert has_read.wait(120)

        def let_save() -> None:
            may_save.set()
            second.result()

        update(bot, path, adding(BOT, *[lambda: edit_as_ann(path)] * has_edit, let_save))


# A URL with a query is not a direct read, like a list.
for other in ("/products/1?all", "/products/1", None):
    read_after_the_edit(other)
edit_after_a_create()
for has_edit in (True, False):
    save_an_old_copy_in_a_second_thread(has_edit)
