"""The events of a run, in a file that every process appends to and that outlives a kill."""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Event = dict[str, Any]


class Journal:
    def __init__(self, directory: Path) -> None:
        self._file = directory / "events.jsonl"
        self._file.touch()
        self._offset = 0

    def add(self, kind: str, **fields: object) -> None:
        event = {"kind": kind, "at": time.time(), "group": os.getpgrp(), **fields}
        # One write in append mode does not mix with those of other processes.
        with self._file.open("ab", buffering=0) as file:
            file.write(json.dumps(event).encode() + b"\n")

    def news(self) -> Iterator[Event]:
        """Return the events that this object has not returned yet."""
        with self._file.open("rb") as file:
            file.seek(self._offset)
            text = file.read()
        complete = text[: text.rfind(b"\n") + 1]
        self._offset += len(complete)
        return map(json.loads, complete.splitlines())
