"""Keeps a scripted fault for the write that it was meant for, which a worker now precedes with probes."""

import json
from typing import Any


def _is_probe(request: Any) -> bool:
    lookup = request.headers.get("Ringfence-Lookup")
    return lookup is not None and not json.loads(lookup).get("keys")


def pass_probes(mock: Any) -> Any:
    """Make a `MockUpstream` answer probes with its default, so that they leave its script as it is."""

    def sparing(responder: Any) -> Any:
        def respond(request: Any) -> Any:
            chosen = responder
            if _is_probe(request):
                mock._script.appendleft(respond)
                chosen = mock.default
            return chosen(request) if callable(chosen) else chosen

        return respond

    mock.script = lambda *responders: mock._script.extend(map(sparing, responders))
    return mock
