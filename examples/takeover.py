"""A worker stalls in the middle of a job, another takes over, and no step runs twice.

The job adds three channels to an alert. Each step appends one, so a repeated step would leave a duplicate.
It needs the Python client, `ringfence` on your PATH, and a running cluster's directory in RINGFENCE_DIR.
"""

import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import httpx
import ringfence


def main() -> None:
    with ringfence.Client() as client, guarded_alert(client) as url:
        # A finished job never runs again, so each run of this example needs another name.
        name = f"add-channels-{uuid.uuid4().hex[:8]}"
        job_id = client.assign_job(name, "notification-policy/prod")
        try:
            with stalled_worker(job_id, url) as wake_a:
                work("B", job_id, url, before_chat=wake_a)
        finally:
            # An interrupted job would otherwise keep the alert reserved for its next worker.
            client.cancel_assignment(job_id)

        print("The service has:", ", ".join(httpx.get(url, trust_env=False).json()["destinations"]))


def work(worker: str, job_id: str, url: str, before_chat: Callable[[], None]) -> None:
    """Run the job. Both workers call every step, but one that has finished does not run again."""

    def add_channel(channel: str) -> None:
        with httpx.Client(auth=ringfence.GuardAuth(), trust_env=False, timeout=30) as http:
            alert = http.get(url).raise_for_status()
            if channel == "chat":
                # The hook runs after the client checks its lease, so only the service can stop the write.
                http.event_hooks["request"] = [lambda _: before_chat()]

            change = {"destinations": [*alert.json()["destinations"], channel]}
            try:
                response = http.patch(url, json=change, headers={"If-Match": alert.headers["ETag"]})
            except ringfence.AlreadyWritten:
                return  # An earlier attempt added the channel, but did not finish the step.

        result = "done" if response.is_success else f"rejected with {response.json()['error']}"
        print(f"{worker} adds {channel}: {result}", flush=True)
        response.raise_for_status()

    with ringfence.Client() as client, client.take(job_id) as job:
        print(f"{worker} takes the job with fencing token {job.fence}", flush=True)
        for channel in ("mail", "chat", "pager"):
            job.step(channel, add_channel, channel)


# The rest stages the stall and starts the service.


def work_and_stall(job_id: str, url: str) -> None:
    def stall() -> None:
        print("A stalls, and its lease expires within 10 seconds", flush=True)
        signal.raise_signal(signal.SIGSTOP)
        print("A wakes up", flush=True)

    with suppress(httpx.HTTPStatusError, ringfence.LeaseLost):
        work("A", job_id, url, before_chat=stall)


@contextmanager
def stalled_worker(job_id: str, url: str) -> Iterator[Callable[[], None]]:
    """Run worker A in another process until it stalls, and yield a function that lets it continue."""
    process = multiprocessing.get_context("spawn").Process(target=work_and_stall, args=(job_id, url))
    process.start()
    pid = process.pid
    assert pid

    def wake() -> None:
        os.kill(pid, signal.SIGCONT)
        process.join()

    try:
        if not os.WIFSTOPPED(os.waitpid(pid, os.WUNTRACED)[1]):
            sys.exit("worker A failed before it could stall")
        yield wake
    finally:
        process.kill()


@contextmanager
def guarded_alert(client: ringfence.Client) -> Iterator[str]:
    """Start the guarded service of `ringfence demo` on a temporary database, and yield a new alert's URL."""
    with tempfile.TemporaryDirectory() as database:
        service = subprocess.Popen(
            ["ringfence", "demo-target", "--db", database],
            stdout=subprocess.PIPE,
            text=True,
            env=os.environ | {"RINGFENCE_LOG": "warn"},
        )
        try:
            assert service.stdout
            origin = service.stdout.readline().removeprefix("listening ").strip()
            if not origin:
                sys.exit("the service did not start; check that `ringfence up` is running")

            url = f"{origin}/v1/notification-policies/prod"
            with client.run("create-alert") as run, run.lease("notification-policy/prod") as lease:
                alert, auth = {"destinations": [], "severity": "high"}, ringfence.GuardAuth(lease)
                with httpx.Client(auth=auth, trust_env=False, timeout=30) as http:
                    http.put(url, json=alert, headers={"If-None-Match": "*"}).raise_for_status()
            yield url
        finally:
            service.terminate()
            service.wait()


if __name__ == "__main__":
    main()
