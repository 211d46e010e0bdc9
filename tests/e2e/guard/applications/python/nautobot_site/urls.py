"""Guards Nautobot's REST API, except for the view sets that start tasks. The agent's account is `bot`."""
# mypy: ignore-errors

from nautobot.core.api.urls import urlpatterns as api  # +
from nautobot.core.urls import urlpatterns  # noqa: F401  # +
from nautobot.extras.api import views  # +
from nautobot.ipam.api.views import IPAddressToInterfaceViewSet  # +
from ringfence.guard import Guard  # +
from ringfence.guard.django import connect, guard_router, protect_models  # +

# Nautobot imports its URLs while Django starts, so `migrate` sees this call too.
logs = ["admin", "silk", "extras.ObjectChange", "extras.JobLogEntry", "extras.JobResult"]  # +
shown = ["dcim.Device.name", "dcim.Device.serial", "dcim.Interface.name"]  # +
protect_models(exclude=[*logs, "auth", "users", "django_celery_beat", "extras.ScheduledJob"], show=shown)  # +

guard = Guard(connect, agent=lambda r: {"bot": "bot"}.get(str(r.user)), unguarded=["POST /api/graphql/"])  # +
tasks = [views.GitRepositoryViewSet, views.JobByNameViewSet, views.JobViewSet]  # +
guard_router(guard, api, exclude=tasks, direct=[IPAddressToInterfaceViewSet], summary=True)  # +
