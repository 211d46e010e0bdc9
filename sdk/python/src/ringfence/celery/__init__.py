"""Celery tasks that run as jobs. Needs the extra `celery`."""

from ._task import assigned_task

__all__ = ["assigned_task"]
