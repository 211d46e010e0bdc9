"""The scenarios' side of a driver. It raises the Python SDK's error classes, whichever SDK has failed."""

import itertools
import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import httpx
import pytest
import ringfence

from harness.process import environment

_numbers = itertools.count(1)


class Crash(Exception):
    pass


def mistake(match: str) -> Any:
    """Expect the error for a mistake that the SDK itself finds in a job."""
    return pytest.raises(ringfence.StepError, match=match, check=lambda error: error.code == "invalid_step")


class Driver:
    def __init__(self, command: list[str | Path], log_file: Path) -> None:
        env = environment({"NODE_DEBUG": "ringfence", "no_proxy": "*"})
        with log_file.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=env, text=True
            )
        self._log_file, self._log_start = log_file, 0
        self.leases: list[Lease] = []

    @property
    def log(self) -> str:
        """The output of this scenario so far, with one kind of quotation mark."""
        return self._log_file.read_bytes()[self._log_start :].decode().replace('"', "'").replace("`", "'")

    def reset(self) -> None:
        for lease in self.leases.copy():
            lease.release()
        self._log_start = self._log_file.stat().st_size

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def call(self, do: str, function: Callable[[], Any] = lambda: None, **members: Any) -> Any:
        """Execute a command. `function` runs while the SDK is in the function of a step or run-once call."""
        reply = self._exchange(do=do, **{name: each for name, each in members.items() if each is not None})
        while reply.get("running"):
            reply = self._run(function, may_retry=do == "retry_on_conflict")
        if "error" not in reply:
            return reply["ok"]

        assert hasattr(ringfence, reply["error"]), reply
        error = getattr(ringfence, reply["error"])(reply["message"], code=reply.get("code"))
        error.response = _response(reply.get("response"))
        error.created = reply.get("created")
        raise error

    def _run(self, function: Callable[[], Any], may_retry: bool) -> Any:
        try:
            value = json.loads(json.dumps(function()))
        except BaseException as error:
            kind = type(error) if isinstance(error, ringfence.Failed | ringfence.NoEffect) else Crash
            reply = self._exchange(do="raise", error=kind.__name__)
            if may_retry and reply.get("error") != kind.__name__:
                return reply
            assert reply.get("error") == kind.__name__, reply
            error.add_note(reply["message"])
            raise
        return self._exchange(do="return", value=value)

    def _exchange(self, **command: Any) -> Any:
        assert self._process.stdout
        print(json.dumps(command), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, f"the driver has exited: {self.log}"
        return json.loads(line)


@dataclass(frozen=True)
class Write:
    name: str | None
    outcome: str
    response: httpx.Response | None


@dataclass(frozen=True)
class History:
    text: str
    may_be_incomplete: bool
    writes: list[Write]


class Lease:
    """One attempt in a driver. Its `with` block finishes the job, or releases it after an error."""

    def __init__(self, driver: Driver, **take: Any) -> None:
        self._driver, self._number = driver, next(_numbers)
        self.attempt: int | None = self._call("take", **take)
        driver.leases.append(self)

    def _call(self, do: str, **members: Any) -> Any:
        return self._driver.call(do, worker=self._number, **members)

    def step(
        self,
        name: str,
        function: Callable[..., Any],
        *args: Any,
        undoes: str | None = None,
        rerunnable: bool = False,
        uses_drafts: bool | None = None,
    ) -> Any:
        arguments = [each for each in args if each is not self]
        options = {"undoes": undoes, "rerunnable": rerunnable, "uses_drafts": uses_drafts}
        return self._call("step", function=lambda: function(*args), name=name, arguments=arguments, **options)

    def retry_on_conflict(self, function: Callable[[], Any]) -> Any:
        return self._call("retry_on_conflict", function=function)

    def once(self, resource: str, slot: str, function: Callable[[], Any], *args: Any, **options: Any) -> Any:
        return self._call(
            "once", function=function, resource=resource, action="write", slot=slot, arguments=args, **options
        )

    def send(
        self,
        via: str,
        method: str,
        url: str,
        body: object = None,
        headers: dict[str, str] | None = None,
        name: str | None = None,
        wait_ms: int | None = None,
        request_approval: bool | None = None,
        read: bool | None = None,
    ) -> Any:
        text, headers = None, headers or {}
        if body is not None:
            text, headers = json.dumps(body), {"Content-Type": "application/json", **headers}
        return _response(
            self._call(
                "send",
                via=via,
                method=method,
                url=url,
                body=text,
                headers=headers,
                name=name,
                wait_ms=wait_ms,
                request_approval=request_approval,
                read=read,
            )
        )

    def resume(self) -> History:
        history = self._call("resume")
        writes = [
            Write(each["name"], each["outcome"], _response(each.get("response")))
            for each in history["writes"]
        ]
        return History(history["text"], history["may_be_incomplete"], writes)

    def env(self) -> dict[str, str]:
        return dict(self._call("env"))

    def finish(self) -> None:
        self._end("finish")

    def pause(self) -> None:
        self._end("pause")

    def release(self) -> None:
        self._end("release")

    def _end(self, do: str) -> None:
        if self in self._driver.leases:
            self._driver.leases.remove(self)
            self._call(do)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._end("release" if kind else "finish")


def _response(members: dict[str, Any] | None) -> httpx.Response | None:
    if not members:
        return None
    # Without a request, `raise_for_status` would fail even for a success.
    request = httpx.Request("POST", "http://shop.test")
    return httpx.Response(
        members["status"], headers=members["headers"], text=members["body"], request=request
    )
