"""An agent's job. Its model knows only the tasks and its conversation, and does what each result advises."""

import json
import re
import time
from types import SimpleNamespace
from typing import cast

from jobs.agents.drivers import Driver, Json, Result, Worker
from jobs.agents.shop import Order

from .checker import Decision, Row
from .driver import Failure
from .history import History
from .programs import BACKOFF_S
from .tasks import CREATIONS, Task

KINDS = ("append", "close", "close", *CREATIONS)
HAS_SUCCEEDED = re.compile(r"This call has (already )?succeeded")
# A hold lists the job's writes after its first line, and then the other calls below further headings.
HELD_WRITES = re.compile(r"(?m)already made the writes below.*((?:\n- .*)+)")
UNKNOWN_CALL = re.compile(r"(?:may have taken effect|is unknown).*\n\* \w+ (\{.*\})")


def _tasks_in(text: str) -> set[int]:
    return {int(each) for each in re.findall(r'"task": ?(\d+)', text)}


class Agent:
    """Each attempt starts from the prompt."""

    def __init__(self, history: History, driver: Driver) -> None:
        self._history, self._driver = history, driver

    def run(self) -> None:
        order = cast(Order, SimpleNamespace(assignment=self._history.assign()))
        while True:
            self._history.begin_attempt()
            worker = Worker(self._driver, order)
            try:
                Conversation(self._history, worker).work()
                return
            except Failure as failure:
                self._history.note(f"failed: {failure}")
            finally:
                worker.send("leave")


class Conversation:
    def __init__(self, history: History, worker: Worker) -> None:
        self._history, self._worker = history, worker
        self._results: list[Result] = []
        self._done: set[int] = set()
        self._inherited: set[int] = set()
        """The tasks that earlier attempts have begun. Their conversations are other writers."""
        self._created: dict[int, Row] = {}
        self._conflicts: set[int] = set()

    def work(self) -> None:
        for task in self._history.tasks:
            self._history.note(f"\n{task}")
            while task.number not in self._done:
                self._history.begin_try(task.number)
                self._try(task)
            self._history.progress.finish(task.number)

        if (result := self._worker.finish()).error:
            raise Failure(result.text)

    def _try(self, task: Task) -> None:
        if task.kind in CREATIONS:
            self._history.storm.aim(task, task.ticket)
            self._history.decisions.append(Decision(task.number, None, task.new_ticket))
            self._write(task, "POST", CREATIONS[task.kind], task.new_ticket)
            return

        if copy := self._copy_for(task):
            self._history.decisions.append(Decision(task.number, copy, task.decide(copy)))
            self._write(task, task.method, f"/tickets/{copy['id']}", task.decide(copy))

    def _copy_for(self, task: Task) -> Row | None:
        ticket, storm = task.ticket, self._history.storm
        if task.kind == "follow up":
            if not (created := self._created.get(task.number - 1) or self._find_created(task)):
                return None
            self._created[task.number - 1], ticket = created, created["id"]
            storm.aim(task, ticket)
            # A read would hide a conflict with the conversation's own creation.
            may_conflict = storm.has_outdated(ticket) or task.number - 1 in self._inherited
            if not (task.number in self._conflicts and may_conflict):
                return created

        storm.aim(task, ticket)
        if task.read == "direct" or task.number in self._conflicts:
            return cast(Row | None, self._read(self._request("GET", f"/tickets/{ticket}")))
        return next((each for each in self._list(task) if each["id"] == ticket), None)

    def _find_created(self, task: Task) -> Row | None:
        """Look the ticket up, as the model is told to if a result is lost."""
        word = rf"task {task.number - 1}\b"
        return next((each for each in self._list(task) if re.match(word, each["notes"])), None)

    def _list(self, task: Task) -> list[Row]:
        request = self._request("GET", f"/tickets?board={task.board}")
        if task.read == "search":
            request = self._request("POST", "/search", {"board": task.board}) | {"read": True}
        return cast(list[Row], self._read(request) or [])

    def _request(self, method: str, path: str, body: Row | None = None) -> Json:
        via = "gateway" if self._history.gateway else "guard"
        return {"method": method, "url": self._history.url + path, "via": via} | (
            {"json": body} if body else {}
        )

    def _read(self, request: Json) -> object:
        result = self._call("read", request, request)
        return None if result.error or result.is_held else json.loads(result.text)

    def _write(self, task: Task, method: str, path: str, body: Row) -> None:
        arguments: Json = {"task": task.number, "request": self._request(method, path, body)}
        result = self._call("save", arguments, arguments["request"])
        while unknown := UNKNOWN_CALL.search(result.text) or "To find out" in result.text:
            self._history.begin_try(task.number)
            arguments = arguments if unknown is True else json.loads(unknown[1])
            result = self._call("save", arguments, arguments["request"])

        if re.search(r"status 4(12|28)", result.text) and not result.is_held:
            self._conflicts.add(task.number)

    def _call(self, tool: str, arguments: Json, request: Json) -> Result:
        result = self._worker.run(self._worker.command(tool, arguments, [request], *self._results))
        self._history.note(f"{tool}: {result.error} {result.text:.900}")
        if result.error not in (None, "Error") or (result.error and self._history.storm.is_worker_replaced):
            raise Failure(result.text)
        self._results.append(result)

        if result.is_held:
            self._inherited |= _tasks_in(result.text)
            self._done |= _tasks_in("".join(HELD_WRITES.findall(result.text)))
        elif tool == "save" and result.text.startswith('{"') and not result.error:
            self._done.add(arguments["task"])
            self._created[arguments["task"]] = json.loads(result.text)
        elif HAS_SUCCEEDED.search(result.text):
            self._done.add(arguments["task"])
        elif result.error:
            time.sleep(BACKOFF_S)
        return result
