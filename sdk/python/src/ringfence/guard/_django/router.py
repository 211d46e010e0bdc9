"""Sends an agent's reads to the primary database.

Versions come from the primary. With a row from a lagging standby, an agent would pass the comparison and save
old values over a person's edit.
"""

import threading

from django.core.signals import request_finished, request_started
from django.db import router
from django.db.models import Model
from django.dispatch import receiver

from ..._common.log import guard_log as log
from .._common.rejection import Json
from .._route.sharing import wants_position
from .messages import header_names


class _CurrentRequest(threading.local):
    """A request's signals and queries share a thread, also under ASGI, but not always a context."""

    is_agents = False


_request = _CurrentRequest()


class PrimaryRouter:
    """Sends an agent's reads to the database for writes. The guard puts it before the project's routers."""

    def db_for_read(self, model: type[Model], **hints: object) -> str | None:
        """Return the model's database for writes to an agent, and leave people to the other routers."""
        if not _request.is_agents:
            return None
        alias = router.db_for_write(model, **hints)
        log.debug("an agent reads %s from the database %r", model.__name__, alias)
        return alias


def route_reads(is_agents: bool) -> None:
    """Route the rest of the request, because a template can still read after the view has returned."""
    _request.is_agents = is_agents
    # This is checked for each request, because Django rebuilds the list when a test overrides the setting.
    routers = router.routers
    if routers and not isinstance(routers[0], PrimaryRouter):
        router.routers = [PrimaryRouter(), *routers]


@receiver(request_started)
def _note_headers(environ: Json | None = None, scope: Json | None = None, **_: object) -> None:
    """Middleware and permission classes can load the row before `agent` is called."""
    route_reads(is_agents=wants_position(header_names(environ, scope)))


@receiver(request_finished)
def _end_request(**_: object) -> None:
    _request.is_agents = False
