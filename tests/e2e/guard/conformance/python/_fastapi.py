"""The routes and models that the FastAPI services share."""

import os
from typing import Annotated, Any

import _notes
from fastapi import FastAPI, Header, Response
from fastapi.responses import JSONResponse, StreamingResponse
from pydantic import BaseModel
from ringfence.guard import Guard, Write
from ringfence.guard.fastapi import install

guard = Guard(_notes.DATABASE_URL, jwks=_notes.JWKS)
if grant := os.environ.get("RESEED_GRANT"):
    guard.reseed(grant)
app = FastAPI(lifespan=guard.lifespan)
install(app)

Mode = Annotated[str | None, Header(alias="x-mode")]


class Edit(BaseModel):
    text: str
    remark: str | None = None
    fault: str | None = None


class Charge(BaseModel):
    reference: str


@app.get("/v1/notes/{id}")
def show(id: str) -> Response:
    return JSONResponse(*_notes.show(id))


@app.get("/v1/notes/{id}/charges")
def charges(id: str) -> dict[str, list[str]]:
    return _notes.charges(id)


@app.get("/v1/unknown")
def unknown() -> list[str]:
    return [effect.key for effect in guard.unknown()]


def respond(id: str, edit: Edit, write: Write, response: Response) -> Any:
    if edit.fault == "stream":
        return StreamingResponse(_notes.chunks(), media_type="application/json")
    response.status_code = 409 if edit.fault == "status" else _notes.status_for(write)
    response.headers.update(_notes.location(id))
    return {"text": edit.text}
