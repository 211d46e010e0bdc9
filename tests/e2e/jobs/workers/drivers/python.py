"""Runs the commands of the scenarios with the Python SDK. The README describes them."""

import json
import logging
import ssl
import sys
from typing import Any

import httpx
import ringfence

Command = dict[str, Any]
NO_CERTIFICATES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


class Crash(Exception):
    pass


def new_http(headers: dict[str, str] | None = None) -> httpx.Client:
    return httpx.Client(headers=headers, verify=NO_CERTIFICATES, trust_env=False, timeout=60)


def _given(command: Command, *names: str) -> Command:
    return {name: command[name] for name in names if name in command}


class Driver:
    def __init__(self) -> None:
        self._http = new_http()
        self._clients: dict[tuple[str, str], ringfence.Client] = {}
        self._leases: dict[int, ringfence.TakenLease] = {}

    def serve(self) -> Any:
        """Execute commands until one ends the function that is running."""
        for command in map(json.loads, sys.stdin):
            if command["do"] == "return":
                return command["value"]
            if command["do"] == "raise":
                raise getattr(ringfence, command["error"], Crash)("the function has failed")

            try:
                reply(ok=self._execute(command))
            except Exception as error:
                reply(**describe_error(error))
        sys.exit()

    def _function(self, arguments: Any) -> Any:
        reply(running=True)
        return self.serve()

    def _execute(self, command: Command) -> Any:
        if command["do"] in ("assign", "cancel", "take"):
            return self._start(command)

        lease = self._leases[command["worker"]]
        match command:
            case {"do": "step", "name": name, "arguments": arguments, "rerunnable": rerunnable}:
                options = {"rerunnable": rerunnable, **_given(command, "uses_drafts")}
                return lease.step(name, self._function, arguments, undoes=command.get("undoes"), **options)
            case {"do": "retry_on_conflict"}:
                return lease.retry_on_conflict(self._function, None)
            case {"do": "once", "resource": resource, "action": action, "slot": slot}:
                options = _given(command, "accept")
                once = lease.once(resource, action, slot=slot, approval_wait=0, **options)
                return once(lambda arguments: self._function(arguments))(command["arguments"])
            case {"do": "send"}:
                return describe_response(self._send(lease, command))
            case {"do": "resume"}:
                return describe_history(lease.resume())
            case _:
                return getattr(lease, command["do"])()

    def _start(self, command: Command) -> Any:
        if (address := (command["url"], command["token"])) not in self._clients:
            self._clients[address] = ringfence.Client(*address, timeout=60)
        client, wait = self._clients[address], command.get("wait_ms", 0) / 1000
        if command["do"] == "cancel":
            return client.cancel_assignment(command["assignment"], **_given(command, "only_this_id"))
        if command["do"] == "assign":
            return client.assign_job(command["job"], command["scope"], redo=command["redo"], wait=wait)

        http = new_http(command["headers"]) if "headers" in command else None
        lease = client.take(
            command["assignment"],
            command.get("scope"),
            ttl=command["ttl_ms"] / 1000,
            wait=wait,
            attempt=command.get("attempt"),
            http=http,
            routing=command.get("routing"),
            **_given(command, "moved"),
        )
        self._leases[command["worker"]] = lease.acquire()
        return lease.attempt

    def _send(self, lease: ringfence.TakenLease, command: Command) -> httpx.Response:
        url, name = command["url"], command.get("name")
        auth: httpx.Auth = ringfence.GuardAuth(
            lease, name=name, wait=command.get("wait_ms", 0) / 1000, **_given(command, "request_approval")
        )
        if command["via"] == "gateway":
            auth = ringfence.GatewayAuth(lease, url=url, name=name)
        return self._http.request(
            command["method"], url, headers=command["headers"], content=command.get("body"), auth=auth
        )


def describe_response(response: httpx.Response | None) -> object:
    return response and {
        "status": response.status_code,
        "headers": dict(response.headers),
        "body": response.text,
    }


def describe_history(history: ringfence.History) -> object:
    writes = [vars(write) | {"response": describe_response(write.response)} for write in history.writes]
    return {"text": str(history), "may_be_incomplete": history.may_be_incomplete, "writes": writes}


def describe_error(error: Exception) -> dict[str, object]:
    return {
        "error": "OutcomeUnknown" if isinstance(error, httpx.TransportError) else type(error).__name__,
        "code": getattr(error, "code", None),
        "message": ". ".join([str(error), *getattr(error, "__notes__", [])]),
        "response": describe_response(getattr(error, "response", None)),
        "created": getattr(error, "created", None),
    }


def reply(**members: object) -> None:
    print(json.dumps(members), flush=True)


if __name__ == "__main__":
    logging.basicConfig()
    logging.getLogger("ringfence").setLevel(logging.DEBUG)
    Driver().serve()
