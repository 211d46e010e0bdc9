"""Tests the Django view. A `TestCase` rolls back the guard's records together with the rows."""

import ringfence
from django.test import TestCase


class NoteTests(TestCase):
    def test_successive_holders_can_write(self) -> None:
        with ringfence.Client() as client, client.run() as run:
            for text, version in [("milk", {"If-None-Match": "*"}), ("tea", {"If-Match": '"1"'})]:
                with run.lease("note/a") as lease:
                    headers = lease.headers(f"write-{text}") | version
                    response = self.client.put(
                        "/v1/notes/a", {"text": text}, "application/json", headers=headers
                    )
                self.assertContains(response, text)
