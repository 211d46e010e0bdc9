"""Decides whether a call may write and a job may finish. This package does no I/O."""
