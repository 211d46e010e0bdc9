"""The staff who edit the products that agents are working on, and the approver."""

import itertools
import threading
import time
from random import Random
from typing import Any

import psycopg

from harness import Api

from .journal import Journal
from .plan import KEEP, SALE
from .settings import Settings

EDITS = [
    *["UPDATE products SET cents = cents + 100 WHERE id = %s"] * 3,
    *["UPDATE products SET stock = stock - 1 WHERE id = %s"] * 3,
    *[f"UPDATE products SET label = '{SALE}' WHERE id = %s"] * 2,
    f"UPDATE products SET label = '{KEEP}' WHERE id = %s",
    "DELETE FROM products WHERE id = %s",
]
# The chance of an edit after each event.
EDIT_CHANCES = {"read": 0.2, "asked": 0.35}
# The approver's behaviours, as a verb and a delay in seconds. An immediate decision precedes the pause.
BEHAVIOURS = [
    ("approve", 0),
    ("approve", 2),
    ("approve", 3),
    ("approve", 5),
    ("deny", 0),
    ("deny", 3),
    ("", 0),
]


def edit_products(settings: Settings, calm: threading.Event) -> None:
    journal, random = Journal(settings.directory), Random(f"{settings.seed} people")
    with psycopg.connect(settings.dsn, autocommit=True) as db:
        while not calm.wait(0.05):
            for event in journal.news():
                if random.random() < EDIT_CHANCES.get(event["kind"], 0) and not calm.is_set():
                    db.execute(random.choice(EDITS).encode(), [event["product"]])


def approve(settings: Settings, api: Api, calm: threading.Event, ended: threading.Event) -> None:
    """Decide each request after a while. Until the faults stop, let some expire."""
    journal, random = Journal(settings.directory), Random(f"{settings.seed} approver")
    behaviours = itertools.cycle(random.sample(BEHAVIOURS, len(BEHAVIOURS)))
    plans: dict[str, tuple[str, float]] = {}

    def decide(request: Any, verb: str) -> None:
        body = {"fingerprint": request["fingerprint"]} if verb == "approve" else {"reason": "not now"}
        # The request can have expired or been withdrawn meanwhile.
        if api.send("POST", f"/v1/approvals/{request['id']}/{verb}", body).is_success:
            journal.add("decision", approval=request["id"], verb=verb)

    while not ended.wait(0.25):
        for request in api.items("/v1/approvals", state="pending"):
            if request["id"] not in plans:
                journal.add("asked", approval=request["id"], product=int(request["resource"].split("/")[1]))
                verb, delay_s = next(behaviours)
                plans[request["id"]] = verb or ("approve" if calm.is_set() else ""), time.time() + delay_s

            verb, due = plans[request["id"]]
            if verb and time.time() >= due:
                decide(request, verb)
