"""Submits the jobs, and continues those that do not wait in the queue. Its only memory is the journal."""

import time
from collections import defaultdict
from contextlib import suppress

import ringfence
from redis import Redis

from . import messages
from .journal import Journal
from .plan import plan_of
from .settings import JOB_INTERVAL_S, Settings

WRITE_SET = [ringfence.Scope("product/**", "optimistic"), ringfence.Scope("products/new", "optimistic")]
OVERDUE_S = 15
# A job stays ready until a worker takes it, so it gets another message after this time.
REMINDER_S = 5
# The time between a call to the cluster and its message, in which a kill is most harmful.
HESITATION_S = 0.2


class Orchestrator:
    """Sends each job to Celery, as a program without ringfence does."""

    def __init__(self, settings: Settings) -> None:
        self._settings, self._journal = settings, Journal(settings.directory)
        self._app = messages.connect(settings)
        self._redis = Redis.from_url(f"redis://{settings.redis}")
        self._plans = [plan_of(settings.seed, number) for number in range(settings.jobs)]
        self._numbers = {plan.job: number for number, plan in enumerate(self._plans)}
        self._started_at = 0.0
        self._submitted = 0
        self._unhandled: defaultdict[int, set[str]] = defaultdict(set)
        """The messages of each job that no worker has handled to their end."""
        self._active_at: dict[int, float] = {}

    def run(self) -> None:
        while True:
            self._recall()
            # The next round repeats whatever has failed.
            with suppress(ringfence.Error):
                self._submit()
                self._continue_jobs()
                self._replace_lost_messages()
            time.sleep(1)

    def _recall(self) -> None:
        for event in self._journal.news():
            if event["kind"] == "start":
                self._started_at = event["at"]
            elif event["kind"] == "submitted":
                self._submitted += 1
            elif event["kind"] == "published":
                self._unhandled[event["number"]].add(event["message"])
            elif event["kind"] == "handled":
                self._unhandled[event["number"]].discard(event["message"])
            elif event["kind"] == "overdue":
                self._unhandled[event["number"]] -= set(event["messages"])
            if "number" in event:
                self._active_at[event["number"]] = event["at"]

    def _submit(self) -> None:
        due = min(int((time.time() - self._started_at) / JOB_INTERVAL_S) + 1, len(self._plans))
        for number in range(self._submitted, due):
            self._assign(number)
            self._journal.add("submitted", job=self._plans[number].job)

    def _continue_jobs(self) -> None:
        """Without ringfence, no job pauses."""

    def _replace_lost_messages(self) -> None:
        """Celery can lose a message at a worker's fault. If it has lost none, a job gets no new one."""
        reads = self._redis.pipeline()
        reads.lrange("celery", 0, -1)
        reads.hvals("unacked")
        stored = str(reads.execute())
        self._recall()
        for number, unhandled in self._unhandled.items():
            is_overdue = unhandled and time.time() > self._active_at[number] + OVERDUE_S
            if is_overdue and not any(message in stored for message in unhandled):
                self._assign(number)
                self._journal.add("overdue", number=number, messages=list(unhandled))

    def _assign(self, number: int) -> None:
        self._send(self._plans[number].job, number)

    def _task_name(self, number: int) -> str:
        return "unguarded"

    def _send(self, id: str, number: int) -> None:
        self._journal.add("assigned", job=self._plans[number].job)
        time.sleep(HESITATION_S)
        self._app.send_task(self._task_name(number), [id, number])


class GuardedOrchestrator(Orchestrator):
    """Assigns each job in the cluster first."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._client = ringfence.Client()

    def _assign(self, number: int) -> None:
        with suppress(ringfence.AssignmentFinished):
            self._send(self._client.assign_job(self._plans[number].job, WRITE_SET), number)

    def _task_name(self, number: int) -> str:
        return "waiting" if self._plans[number].waits_in_queue else "pausing"

    def _continue_jobs(self) -> None:
        for job in list(self._client.jobs(state="ready")):
            number = self._numbers[job["job"]]
            has_message = self._unhandled[number] and time.time() < self._active_at[number] + REMINDER_S
            if not (has_message or self._plans[number].waits_in_queue):
                self._send(self._client.continue_job(job["id"]), number)


def serve(settings: Settings) -> None:
    (GuardedOrchestrator if settings.is_guarded else Orchestrator)(settings).run()
