"""Guards dstack's API. The agent's account is `bot`."""
# mypy: ignore-errors
# ruff: noqa: B008, E731

from dstack._internal.server.main import app

# isort: off
from dstack._internal.server import app as server, db, models, settings  # +
from dstack._internal.server.security.permissions import Authenticated  # +
from fastapi import Depends  # +
from ringfence.guard import Guard  # +
from ringfence.guard.fastapi import guard_router  # +
from ringfence.guard.sqlalchemy import protect_models  # +

from routes import CLOSED, READS

parts = ["members.project_id", "volumes_attachments.volume_id", "job_prometheus_metrics.job_id"]  # +
orm = protect_models(models.BaseModel, prefix="dstack", parts=parts, exclude=["events", "event_targets"])  # +
agent = lambda user=Depends(Authenticated()): {"bot": "bot"}.get(user.name)  # +
guard = Guard(settings.get_database_url(), agent=agent, unguarded=READS)  # +
guard_router(guard, app, models=orm, database=db.get_session, exclude=CLOSED)  # +


@server.register_on_startup_hook  # +
async def protect(_):  # +
    async with db.get_db().engine.connect() as connection:  # +
        await connection.run_sync(orm.migrate)  # +
