"""Guards a payment. Start it with `uvicorn payments_app:app --port 8080`."""

from collections.abc import Iterator
from typing import Annotated, Any

import psycopg
from fastapi import Depends, FastAPI
from pydantic import BaseModel
from ringfence.guard import ExternalEffect, Guard, Rejection, Write
from ringfence.guard.fastapi import guarded, install

import provider

DATABASE_URL = "postgresql:///shop"
guard = Guard(DATABASE_URL)
app = FastAPI(lifespan=guard.lifespan)
install(app)


class Payment(BaseModel):
    cents: int


def connect() -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(DATABASE_URL) as connection:
        yield connection


Db = Annotated[psycopg.Connection[Any], Depends(connect)]


@app.post("/v1/orders/{id}/payments", status_code=201)
@guarded(guard, "order/{id}", "pay", versioned=False, effect=ExternalEffect(30, lookup=True))
def pay(id: str, payment: Payment, db: Db, write: Write) -> dict[str, str]:
    if payment.cents <= 0:
        raise Rejection("invalid_field", "the amount must be positive", field="cents")
    claim = write.claim()
    try:
        claim.reference = provider.find(claim.stable_key) or provider.charge(
            claim.stable_key, payment.cents, timeout=claim.remaining / 2
        )
    except provider.Declined:
        claim.refused()
        raise Rejection("invariant_violated", "the card was declined") from None
    return {"charge": claim.reference}
