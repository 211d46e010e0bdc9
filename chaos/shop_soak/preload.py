"""Imports all that the programs need. Each start forks this process, and so costs little."""

import gc
import importlib

from . import orchestrator, service, worker

__all__ = ["orchestrator", "service", "worker"]

# These libraries import much of their code only when it is first used.
for name in (
    "celery.app.amqp",
    "celery.app.control",
    "celery.apps.worker",
    "celery.concurrency.prefork",
    "celery.worker.consumer",
    "httpcore",
    "kombu.transport.redis",
    "psycopg_pool",
    "sqlalchemy.dialects.postgresql.psycopg",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.websockets.auto",
):
    importlib.import_module(name)

gc.freeze()
