"""Guards the tickets of django-helpdesk. The names of the agents' accounts start with `bot`."""
# mypy: ignore-errors

from django.urls import include, path
from helpdesk.views.api import TicketViewSet as Tickets  # +
from ringfence.guard import Guard  # +
from ringfence.guard.django import connect, etag, guarded  # +

guard = Guard(connect, agent=lambda r: r.user.username if r.user.username.startswith("bot") else None)  # +
Tickets.retrieve = etag(guard, "ticket/{pk}")(Tickets.retrieve)  # +
Tickets.create = guarded(guard, "tickets/new", "create", protected=True, versioned=False)(Tickets.create)  # +
Tickets.update = guarded(guard, "ticket/{pk}", "edit", protected=True)(Tickets.update)  # +
Tickets.destroy = guarded(guard, "ticket/{pk}", "delete", protected=True)(Tickets.destroy)  # +

urlpatterns = [path("", include("helpdesk.urls"))]
