"""The application and the reads that the FastAPI services share."""

import _orders
from _orders import IS_GUARDED, RESOURCE, if_guarded
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from ringfence.guard import Guard
from ringfence.guard.fastapi import etag, guarded, install


def agent(request: Request) -> str | None:
    return _orders.agent(request)


guard = Guard(_orders.DATABASE_URL, agent=agent, unguarded=[])
shared = if_guarded(guarded(guard, RESOURCE, "edit", protected=True, commits=True))
app = FastAPI(lifespan=guard.lifespan if IS_GUARDED else None)
if IS_GUARDED:
    install(app)


@app.get("/orders/{id}")
@if_guarded(etag(guard, RESOURCE))
def read(id: int) -> dict[str, str]:
    return {}


@app.api_route("/orders/{id}/seen", methods=["GET", "POST"])
def seen(id: int) -> JSONResponse:
    return JSONResponse({"text": _orders.seen.get(id)}, 200 if id in _orders.seen else 404)
