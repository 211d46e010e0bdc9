"""Scenarios that the worker of a job must pass in every SDK."""
