"""Samples from the metrics endpoint of a node or a gateway."""

from typing import Protocol

import httpx


class Server(Protocol):
    def get(self, path: str) -> httpx.Response: ...


def metric(server: Server, name: str, **labels: str) -> float | None:
    """Return the sum of the samples of `ringfence_NAME` with these labels, or None if there are none."""
    samples = (line.rpartition(" ") for line in server.get("/metrics").text.splitlines())
    values = [
        float(value)
        for series, _, value in samples
        if series.partition("{")[0] == f"ringfence_{name}"
        and all(f'{label}="{text}"' in series for label, text in labels.items())
    ]
    return sum(values) if values else None
