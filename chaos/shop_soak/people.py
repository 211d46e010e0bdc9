"""The staff who edit the products that agents are working on, the customers, and the approver."""

import itertools
import threading
import time
from collections import deque
from contextlib import closing
from random import Random
from typing import Any

from harness import Api

from .database import Session
from .journal import Journal
from .plan import FIRST_BUSY, KEEP, SALE, WINDOW
from .settings import Settings

BUY = "UPDATE products SET stock = stock - 1 WHERE id = %s"
BUSY_EDITS = [
    *["UPDATE products SET cents = cents + 100 WHERE id = %s"] * 3,
    *[f"UPDATE products SET label = '{SALE}' WHERE id = %s"] * 2,
    f"UPDATE products SET label = '{KEEP}' WHERE id = %s",
]
EDITS = [*BUSY_EDITS, *[BUY] * 3, "DELETE FROM products WHERE id = %s"]
SALE_INTERVAL_S = 0.15
# The chance of an edit after each event.
EDIT_CHANCES = {"read": 0.2, "listed": 0.1, "asked": 0.35}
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
# Most of these leave time for a sale, so that a short run is sure to have one before an approval.
BUSY_BEHAVIOURS = [*(("approve", delay_s) for delay_s in (0, 1, 2, 3, 5)), ("deny", 3), ("", 1)]


def edit_products(settings: Settings, calm: threading.Event) -> None:
    journal, random = Journal(settings.directory), Random(f"{settings.seed} people")
    with closing(Session(settings.dsn)) as db:
        while not calm.wait(0.05):
            for event in journal.news():
                if random.random() < EDIT_CHANCES.get(event["kind"], 0) and not calm.is_set():
                    edits = BUSY_EDITS if event["product"] >= FIRST_BUSY else EDITS
                    db.change(random.choice(edits), event["product"])


def buy_products(settings: Settings, calm: threading.Event, ended: threading.Event) -> None:
    """Buy the busy products that agents have listed last, and each whose price awaits approval.

    Only the latter continues after the faults, because every sale conflicts with a delivery.
    """
    journal, random = Journal(settings.directory), Random(f"{settings.seed} customers")
    recent: deque[int] = deque(maxlen=3 * WINDOW)
    with closing(Session(settings.dsn)) as db:
        while not ended.wait(SALE_INTERVAL_S):
            bought = []
            for event in journal.news():
                if event["kind"] == "asked" and event["product"] >= FIRST_BUSY:
                    bought.append(event["product"])
                elif event["kind"] == "listed" and not calm.is_set():
                    recent.extend(listed := range(event["product"], event["product"] + WINDOW))
                    bought += random.sample(listed, 2)

            if recent and not calm.is_set():
                bought.append(random.choice(recent))
            for product in bought:
                db.change(BUY, product)


def approve(settings: Settings, api: Api, calm: threading.Event, ended: threading.Event) -> None:
    """Decide each request after a while. Until the faults stop, let some expire."""
    journal, random = Journal(settings.directory), Random(f"{settings.seed} approver")
    quiet, busy = (itertools.cycle(random.sample(each, len(each))) for each in (BEHAVIOURS, BUSY_BEHAVIOURS))
    plans: dict[str, tuple[str, float]] = {}

    def decide(request: Any, verb: str) -> None:
        body = {"fingerprint": request["fingerprint"]} if verb == "approve" else {"reason": "not now"}
        # The request can have expired or been withdrawn meanwhile.
        if api.send("POST", f"/v1/approvals/{request['id']}/{verb}", body).is_success:
            journal.add("decision", approval=request["id"], verb=verb)

    while not ended.wait(0.25):
        for request in api.items("/v1/approvals", state="pending"):
            if request["id"] not in plans:
                product = int(request["resource"].split("/")[1])
                journal.add("asked", approval=request["id"], product=product)
                verb, delay_s = next(busy if product >= FIRST_BUSY else quiet)
                plans[request["id"]] = verb or ("approve" if calm.is_set() else ""), time.time() + delay_s
                if verb == "approve" and delay_s:
                    journal.add("deliberating", approval=request["id"])

            verb, due = plans[request["id"]]
            if verb and time.time() >= due:
                decide(request, verb)
