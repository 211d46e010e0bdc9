"""Extending a run or a job."""

from .._common.time import Duration, millis
from .._common.types import Json
from ..errors import Conflict, NotFound
from .session import Session, new_key, route


async def extend_run(session: Session, run: str, by: Duration) -> Json:
    try:
        return dict(await session.post(route("/v1/runs/{}/extend", run), millis(by=by), new_key()))
    except NotFound as error:
        # If the run exists, the node lacks the route.
        await session.get(route("/v1/runs/{}", run))
        message = f"extending {run} needs a cluster at feature level 16; upgrade all of its nodes"
        raise Conflict(message, code="invalid_transition") from error
