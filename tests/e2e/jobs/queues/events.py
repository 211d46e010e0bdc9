"""A log that the workers append to and the tests read."""

import json
import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class Events:
    file: Path

    def add(self, kind: str, job: str, **fields: object) -> None:
        event = {"kind": kind, "job": job, "worker": os.getpgrp(), "at": time.monotonic(), **fields}
        with self.file.open("a") as log:
            log.write(json.dumps(event) + "\n")

    def of(self, kind: str, job: str | None = None) -> list[Any]:
        # The last line may be incomplete.
        lines = self.file.read_text().split("\n")[:-1] if self.file.exists() else []
        return [
            each for each in map(json.loads, lines) if each["kind"] == kind and job in (None, each["job"])
        ]

    def wait_for(self, kind: str, job: str) -> None:
        while not self.of(kind, job):
            time.sleep(0.1)
