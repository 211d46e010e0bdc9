"""With default settings, no effect begins on a read that a person's change has outdated."""

import uuid

from django.http import HttpResponse
from django.test import TransactionTestCase, override_settings
from django.urls import path
from notes.models import Note
from ringfence.guard import ExternalEffect, Guard
from ringfence.guard.django import connect, guarded
from ringfence.testing import local_grants

POSITION = "Ringfence-Read-Position"
guard = Guard(connect)
shared = Guard(connect, agent=lambda request: request.headers.get("Authorization"))
payments = []


def pay(request, *write, id):
    payments.append([each.claim() for each in write])
    return HttpResponse()


def effect(guard=guard, **options):
    return guarded(guard, "note/{id}", "pay", effect=ExternalEffect(600), **options)(pay)


urlpatterns = [
    path("", lambda request: HttpResponse()),
    path("<int:id>/protected", effect(protected=True)),
    path("<int:id>/unprotected", effect(versioned=False)),
    path("<int:id>/shared", effect(shared, protected=True)),
]


@override_settings(ROOT_URLCONF=__name__)
class Effects(TransactionTestCase):
    databases = "__all__"

    def test_a_refund_after_the_read_stops_the_payment(self):
        grants, note = self.enterContext(local_grants(guard)), Note.objects.create(text="paid")

        def read():
            return {POSITION: self.client.get("/", headers={"Ringfence-Read": "true"})[POSITION]}

        def refund(route, headers):
            lease = {"Ringfence-Grant": grants.issue(f"note/{note.id}"), "Idempotency-Key": str(uuid.uuid4())}
            url = f"/{note.id}/{route}"
            return self.client.post(url, {}, "application/json", headers=lease | headers).status_code

        for paid, route in enumerate(("protected", "unprotected")):
            old = read()
            Note.objects.update(text=f"refunded beside the {route} route")
            assert (refund(route, old), refund(route, {}), len(payments)) == (412, 428, paid)
            assert (refund(route, read()), len(payments)) == (200, paid + 1)

    def test_a_persons_refund_without_a_row_stops_the_payment_and_runs_once(self):
        grants, note = self.enterContext(local_grants(shared)), Note.objects.create(text="paid")
        self.addCleanup(payments.clear)
        payments.clear()
        agent = {
            "Authorization": "bot",
            "Ringfence-Grant": grants.issue(f"note/{note.id}"),
            POSITION: shared.read_position(),
        }
        for headers, status in (({}, 200), ({}, 200), (agent, 412)):
            keyed = headers | {"Idempotency-Key": "once"}
            response = self.client.post(f"/{note.id}/shared", {}, "application/json", headers=keyed)
            assert (response.status_code, len(payments)) == (status, 1)
