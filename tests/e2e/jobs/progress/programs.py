"""Correct programs, under a lease and in a job. `Loop` follows the guides of 0.2.0, and `Call` today's."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import httpx

from .checker import Decision, Row
from .driver import Driver, Failure, response_of
from .history import History
from .tasks import CREATIONS, Task
from .testbed import SCOPE

BACKOFF_S = 0.05


class Written(Exception):
    """An earlier request of the task has taken effect, and has written this ticket."""

    def __init__(self, ticket: int | None) -> None:
        self.ticket = ticket


class Program:
    """The parts that do not depend on how a conflict is resolved."""

    def __init__(self, history: History, driver: Driver, is_job: bool) -> None:
        self.history, self.driver, self.is_job = history, driver, is_job

    def run(self) -> None:
        if not self.is_job:
            self.driver.call("lease", self._work, scope=SCOPE)
            return

        job = self.history.assign()
        while True:
            self.history.begin_attempt()
            try:
                self.driver.call("take", self._work, job=job)
                return
            except Failure as failure:
                self._back_off(failure)

    def _back_off(self, failure: Failure) -> None:
        self.history.note(f"failed: {failure}")
        time.sleep(BACKOFF_S)

    def _work(self) -> None:
        created: Row = {}
        for task in self.history.tasks:
            self.history.storm.aim(task, created["id"] if task.kind == "follow up" else task.ticket)
            self.history.note(f"\n{task}")
            if task.kind in CREATIONS:
                created = task.new_ticket | {"id": self._step(task, partial(self._create, task))}
            elif task.kind == "follow up":
                self._step(task, partial(self.edit, task, created["id"], created))
            elif task.kind == "draft" and self.is_job:
                self._draft_and_save(task)
            else:
                self._step(task, partial(self.edit, task, task.ticket, None))
            self.driver.call("try", rereads=None)
            self.history.progress.finish(task.number)

    def _step(self, task: Task, function: Callable[[], Any]) -> Any:
        """In a job, a failure ends the attempt. Under a lease, the program tries the task again."""

        def run() -> Any:
            try:
                return function()
            except Written as written:
                return written.ticket

        if self.is_job:
            return self.driver.call("step", run, name=f"task-{task.number}", options=self.step_options(task))
        while True:
            try:
                return run()
            except Failure as failure:
                self._back_off(failure)

    def _create(self, task: Task) -> Any:
        def create() -> Any:
            self.history.begin_try(task.number)
            self.history.decisions.append(Decision(task.number, None, task.new_ticket))
            return checked(self.write(task, "POST", CREATIONS[task.kind], task.new_ticket)).json()["id"]

        ticket = self.resolve(create)
        assert ticket, f"task {task.number} has not learned the ID of its ticket"
        return ticket

    def _draft_and_save(self, task: Task) -> None:
        def save() -> None:
            self.history.begin_try(task.number)
            checked(self.save(task, draft, task.decide(draft)))

        # A draft has the job's oldest position, which only a direct read replaces.
        read = partial(self.read, "direct", task.ticket, task.board)
        draft = self.driver.call("step", read, name=f"draft-{task.number}", options={"rerunnable": True})
        self._step(task, partial(self.resolve, save))

    def send(self, method: str, path: str, body: Row | None = None, **headers: str) -> httpx.Response:
        request: Row = {"method": method, "url": self.history.url + path, "json": body, "headers": headers}
        reply = self.driver.call("send", gateway=self.history.gateway, is_search=path == "/search", **request)
        return response_of(reply)

    def read_directly(self, ticket: int) -> httpx.Response:
        return checked(self.send("GET", f"/tickets/{ticket}"))

    def read(self, how: str, ticket: int, board: str) -> Row:
        if how == "direct":
            return dict(self.read_directly(ticket).json())
        search = partial(self.send, "POST", "/search", {"board": board})
        response = search() if how == "search" else self.send("GET", f"/tickets?board={board}")
        return next(dict(each) for each in checked(response).json() if each["id"] == ticket)

    def save(
        self, task: Task, copy: Row, body: Row, is_blind: bool = False, **headers: str
    ) -> httpx.Response:
        self.history.decisions.append(Decision(task.number, copy, body, is_blind))
        return self.write(task, task.method, f"/tickets/{copy['id']}", body, **headers)

    def write(self, task: Task, method: str, path: str, body: Row, **headers: str) -> httpx.Response:
        try:
            response = self.send(method, path, body, **headers)
        except Failure as failure:
            if failure.reply["error"] != "AlreadyWritten":
                raise
            first, created = failure.reply.get("response"), failure.reply.get("created")
            raise Written(response_of(first).json()["id"] if first else _id_of(created)) from failure

        if response.status_code == 422 and response.json()["error"] == "answer_too_large":
            raise Written(_created_by(response))
        # In TypeScript and Rust, a program gets the status even if the body is then cut off.
        if response.is_success and not response.content:
            raise Written(_created_by(response))
        if not response.content:
            raise Failure(f"status {response.status_code} without a body")
        return response

    def step_options(self, task: Task) -> dict[str, bool]:
        """Only `retry_on_conflict` heeds this."""
        return {} if task.kind == "draft" else {"uses_drafts": False}

    def resolve(self, function: Callable[[], Any]) -> Any:
        """Run a function that makes the task's write."""
        try:
            return function()
        except Written as written:
            return written.ticket

    def edit(self, task: Task, ticket: int, created: Row | None) -> None:
        raise NotImplementedError


class Call(Program):
    """Leaves conflicts, `busy` and lost responses to `retry_on_conflict`."""

    def resolve(self, function: Callable[[], Any]) -> Any:
        return self.driver.call("retry_on_conflict", partial(super().resolve, function))

    def edit(self, task: Task, ticket: int, created: Row | None) -> None:
        def decide_and_save() -> None:
            self.history.begin_try(task.number)
            # Each call is its own writer, so it must read even a ticket that the run has created.
            copy = self.read(task.read, ticket, task.board)
            checked(self.save(task, copy, task.decide(copy)))

        self.resolve(decide_and_save)


@dataclass
class Conflict:
    """The advice of the 412s of one task."""

    rereads: list[str] = field(default_factory=list)
    asks_for_etag: bool = False


class Loop(Program):
    """Reads what a 412 names, and decides again. Once a 412 has asked for `If-Match`, the task sends it.

    If a 412 says that a draft binds the write, the task goes on in `retry_on_conflict`.
    """

    def __init__(self, history: History, driver: Driver, is_job: bool) -> None:
        super().__init__(history, driver, is_job)
        self._conflicts: dict[int, Conflict] = {}
        self._rejected: set[int] = set()

    def edit(self, task: Task, ticket: int, created: Row | None) -> None:
        # A new attempt knows nothing of the last one's conflicts.
        conflict = Conflict() if self.is_job else self._conflicts.setdefault(task.number, Conflict())
        while True:
            self.history.begin_try(task.number)
            # A new ticket needs no read, and one would hide a conflict with the run's own creation.
            if created and not (task.number in self._rejected and self.history.storm.has_outdated(ticket)):
                copy, headers = created, dict[str, str]()
            else:
                copy, headers = self._read_again(task, ticket, conflict)
            response = self.save(task, copy, task.decide(copy), is_blind=False, **headers)
            # A table's rewrite outdates reads when the guard notices it, which a gateway's own 412 delays.
            has_reached_guard = response.status_code != 412 or "resources" in response.json()
            if self.history.gateway and has_reached_guard and self.history.storm.notice_rewrite():
                self.history.progress.note_event()
            if response.status_code == 412 and "`uses_drafts`" in response.text:
                Call(self.history, self.driver, self.is_job).edit(task, ticket, created)
                return
            if response.status_code == 412 and task.kind == "blind retry" and not conflict.rereads:
                response = self._retry_blindly(task, copy, response)
            if response.status_code not in (412, 428):
                checked(response)
                return

            self._rejected.add(task.number)
            conflict.rereads = sorted({*conflict.rereads, *resources_in(response)})
            conflict.asks_for_etag |= "If-Match" in response.text

    def step_options(self, task: Task) -> dict[str, bool]:
        """A loop turns to `retry_on_conflict` only if the gateway advises that."""
        return super().step_options(task) if self.history.gateway else {}

    def _read_again(self, task: Task, ticket: int, conflict: Conflict) -> tuple[Row, dict[str, str]]:
        self.driver.call("try", rereads=conflict.rereads)
        for resource in conflict.rereads:
            self.read_directly(int(resource.removeprefix("shop/tickets/")))
        if not conflict.asks_for_etag:
            return self.read(task.read, ticket, task.board), {}

        read = self.read_directly(ticket)
        return read.json(), {"If-Match": read.headers["ETag"]} if "ETag" in read.headers else {}

    def _retry_blindly(self, task: Task, copy: Row, rejection: httpx.Response) -> httpx.Response:
        """Do as a generic retry does. That need not pass, so it is not a try, but it must lose nothing."""
        self.driver.call("try", rereads=resources_in(rejection))
        self.read_directly(copy["id"])
        return self.save(task, copy, task.decide(copy), is_blind=True)

    def write(self, task: Task, method: str, path: str, body: Row, **headers: str) -> httpx.Response:
        """Send the same request until it has an outcome. A job may instead leave that to its next attempt."""
        while True:
            try:
                response = super().write(task, method, path, body, **headers)
                if response.status_code < 500 and response.status_code != 409:
                    return response
                failure = Failure(f"status {response.status_code}")
                # Without a gateway, the SDK itself waits for the guard after a restart of its database.
                if self.history.gateway and response.status_code == 503:
                    time.sleep(response.json().get("retry_after_ms", 0) / 1000)
            except Failure as error:
                failure = error

            if self.is_job and self.history.random.random() < 0.5:
                raise failure
            self._back_off(failure)
            self.history.begin_try(task.number)


def checked(response: httpx.Response) -> httpx.Response:
    if not response.is_success:
        raise Failure(f"status {response.status_code}")
    return response


def resources_in(rejection: httpx.Response) -> list[str]:
    problem = rejection.json()
    return list(problem.get("resources") or [problem["resource"]])


def _created_by(response: httpx.Response) -> int | None:
    return _id_of(json.loads(response.headers.get("Ringfence-Created", "[]")))


def _id_of(resources: list[str] | None) -> int | None:
    return int(resources[0].removeprefix("shop/tickets/")) if resources else None
