"""Serves dstack without its background work, which would call clouds."""
# mypy: ignore-errors

import os

import uvicorn

uvicorn.run("application:app", host="127.0.0.1", port=int(os.environ["PORT"]), log_level="warning")
