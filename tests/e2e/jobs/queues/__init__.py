"""Assignments on real Temporal and Celery workers."""
