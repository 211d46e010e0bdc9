"""Extending a run or a job."""

from .._common.time import Duration, millis
from .._common.types import Json
from .session import Session, new_key, route


async def extend_run(session: Session, run: str, by: Duration) -> Json:
    return dict(await session.post(route("/v1/runs/{}/extend", run), millis(by=by), new_key()))
