"""Runs the commands in `driver.py` with the Python SDK."""

import json
import logging
import sys
from typing import Any

import httpx
import ringfence

Json = dict[str, Any]
TTL_S = 120


class Driver:
    def __init__(self) -> None:
        self._client = ringfence.Client()
        self._http = httpx.Client(verify=False, trust_env=False, timeout=60)
        self._lease: Any = None
        self._error: Exception | None = None

    def serve(self) -> Any:
        """Execute commands until one ends the function that is running."""
        for command in map(json.loads, sys.stdin):
            if command["do"] == "return":
                return command["value"]
            if command["do"] == "raise":
                raise (command["is_latest"] and self._error) or RuntimeError("the function has failed")

            try:
                reply(ok=self._execute(command))
            except Exception as error:
                self._error = error
                reply(**describe_error(error))
        sys.exit()

    def _function(self) -> Any:
        reply(running=True)
        return self.serve()

    def _execute(self, command: Json) -> Any:
        match command:
            case {"do": "lease", "scope": scope}:
                write_set = [ringfence.Scope(scope, "optimistic")]
                with self._client.run("progress") as run, run.lease(write_set, ttl=TTL_S) as self._lease:
                    return self._function()
            case {"do": "take", "job": job}:
                with self._client.take(job, ttl=TTL_S, wait=60) as self._lease:
                    return self._function()
            case {"do": "step", "name": name, "options": options}:
                return self._lease.step(name, self._function, **options)
            case {"do": "retry_on_conflict"}:
                return self._lease.retry_on_conflict(self._function)
            case {"do": "send"}:
                return describe_response(self._send(command))

    def _send(self, command: Json) -> httpx.Response:
        auth: httpx.Auth = ringfence.GuardAuth(self._lease, read=command["is_search"])
        if command["gateway"]:
            auth = ringfence.GatewayAuth(self._lease, url=command["gateway"])
        return self._http.request(
            command["method"], command["url"], headers=command["headers"], json=command["json"], auth=auth
        )


def describe_response(response: httpx.Response | None) -> object:
    return response and {
        "status": response.status_code,
        "headers": dict(response.headers),
        "body": response.text,
    }


def describe_error(error: Exception) -> Json:
    return {
        "error": type(error).__name__,
        "message": str(error),
        "response": describe_response(getattr(error, "response", None)),
        "created": list(getattr(error, "created", ())),
    }


def reply(**members: object) -> None:
    print(json.dumps(members), flush=True)


if __name__ == "__main__":
    logging.basicConfig()
    logging.getLogger("ringfence").setLevel(logging.DEBUG)
    Driver().serve()
