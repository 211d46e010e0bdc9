"""Tests the guide's views without a cluster. Save it in `notes/`, and run `python -m django test notes`."""

import uuid

from django.test import TransactionTestCase
from ringfence.testing import local_grants

from .models import Note
from .urls import guard


class NoteTests(TransactionTestCase):
    def test_an_agent_does_not_overwrite_an_unseen_edit(self) -> None:
        note = Note.objects.create(text="milk")
        url, bot = f"/notes/{note.pk}", {"Authorization": "Bearer bot-token"}
        with local_grants(guard) as grants:
            read = self.client.get(url, headers=bot)
            headers = bot | {
                "Ringfence-Grant": grants.issue(f"note/{note.pk}"),
                "Idempotency-Key": str(uuid.uuid4()),
                "If-Match": read.headers["ETag"],
            }
            Note.objects.update(text="oat milk")
            response = self.client.put(url, {"text": "tea"}, "application/json", headers=headers)
        self.assertEqual(response.status_code, 412)
