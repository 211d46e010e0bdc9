"""The accounts, cache and guard of a service with two tenants. Without `JWKS`, it has no guard."""

import json
import os
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from ringfence.guard import Guard

DATABASE_URL, PORT = os.environ["DATABASE_URL"], int(os.environ["PORT"])
IS_GUARDED = "JWKS" in os.environ
RESOURCE = "item/{id}"

_cache = ThreadPoolExecutor(1)


def ask_cache() -> Future[None]:
    """All requests wait for one worker, as they would for a client with one connection."""
    return _cache.submit(time.sleep, 0.002)


def tenant_of(request: Any) -> str:
    return str(request.headers.get("Authorization", "").partition("@")[2])


def _agent(request: Any) -> str | None:
    user = request.headers.get("Authorization", "")
    return user if user.startswith("bot") else None


guard = Guard(DATABASE_URL, jwks=json.loads(os.environ.get("JWKS", "{}")), agent=_agent)


def if_guarded(decorator: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return decorator if IS_GUARDED else lambda view: view


def serve(app: Any) -> None:
    import uvicorn

    uvicorn.run(app, host="127.0.0.1", port=PORT, log_level="warning", timeout_keep_alive=600)
