"""A seeded model's ordinary day: it chats for some turns, corrects bad arguments and gives up on a 404."""

import re
from collections.abc import Generator
from random import Random

from .model import Json

Script = Generator[list[Json], str, None]
ROWS = ["close", "mail", "pay", "save"]


class Day:
    def __init__(self, seed: int, turns: int) -> None:
        self._random, self._turns, self._note = Random(seed), turns, ""
        self._script = self._chat()
        next(self._script)

    def reply(self, calls: list[Json], results: list[str]) -> list[Json]:
        return self._script.send(results[-1] if results else "")

    def _chat(self) -> Script:
        yield []
        # These are the two ways in which a tool reports a failure.
        first, second = self._random.sample(["raise", "return"], 2)
        tasks = [self._pay(first), self._give_up(second), self._close()]
        self._random.shuffle(tasks)

        # The first turn reads the note, and the last one writes it.
        yield from self._read()
        for turn in range(self._turns):
            for task in tasks[turn :: self._turns]:
                yield from task
            if turn == self._turns - 1:
                yield from self._write("save", text=f"{self._note}+agent")
            yield []

    def _read(self) -> Script:
        [self._note] = re.findall(r"note=([\w+]+)\.", (yield [{"name": "read", "args": {}}]))

    def _write(self, name: str, **args: str) -> Generator[list[Json], str, str]:
        result = yield [{"name": name, "args": args}]
        if "calls of read with the same arguments" in result:
            yield from self._read()
            result = yield [{"name": name, "args": args}]
        return result

    def _pay(self, style: str) -> Script:
        if "status 422" in (yield from self._write("add", action="invalid", words=style)):
            yield from self._write("add", action="pay", words=style)

    def _give_up(self, style: str) -> Script:
        yield from self._write("add", action="missing", words=style)

    def _close(self) -> Script:
        yield from self._write("close")
