"""Reads and writes the alerts of the tutorial's service."""

import uuid

import httpx

URL = "http://127.0.0.1:8088/v1/notification-policies"
# The retries wait for a service that is still starting.
http = httpx.Client(transport=httpx.HTTPTransport(retries=6), timeout=30, trust_env=False)


def prepare(alert: str, channel: str) -> httpx.Request:
    """Read an alert, and return the write that adds a channel to the version that was read."""
    read = http.get(f"{URL}/{alert}")
    if read.status_code == 404:
        old, version = [], {"If-None-Match": "*"}
    else:
        old, version = read.raise_for_status().json()["destinations"], {"If-Match": read.headers["ETag"]}

    body = {"destinations": sorted({*old, channel}), "severity": "high"}
    return http.build_request("PUT", f"{URL}/{alert}", json=body, headers=version)


def send(write: httpx.Request, grant: str) -> str:
    """Send a write under a lease's grant, and return "done" or the guard's error."""
    write.headers.update({"Ringfence-Grant": grant, "Idempotency-Key": str(uuid.uuid4())})
    response = http.send(write)
    return "done" if response.is_success else f"rejected with {response.json()['error']}"


def add(alert: str, channel: str, grant: str) -> str:
    return send(prepare(alert, channel), grant)


def channels(alert: str) -> str:
    return ", ".join(http.get(f"{URL}/{alert}").raise_for_status().json()["destinations"])
