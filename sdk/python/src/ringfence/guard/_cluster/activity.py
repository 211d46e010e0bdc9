"""Tells the background threads when there is work. Without any, the database can sleep."""

import threading
import time

# The timeout for idle transactions ends that of a write after 10 s.
_MAX_COMMIT_DELAY_S = 15.0


class Activity:
    def __init__(self) -> None:
        self.last_request_at = time.monotonic()
        self.may_have_receipts = threading.Event()
        self.expects_receipts_until = 0.0
        """The time until which an application may still commit a write that has ended."""

    def note_request(self) -> None:
        self.last_request_at = time.monotonic()

    def note_receipt(self, is_committed: bool = True) -> None:
        self.note_request()
        if not is_committed:
            self.expects_receipts_until = self.last_request_at + _MAX_COMMIT_DELAY_S
        if not self.may_have_receipts.is_set():
            self.may_have_receipts.set()
