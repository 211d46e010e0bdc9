"""Scenarios that the worker of a strict job must pass in every SDK."""
