"""A pytest plugin that gives dstack's own tests the site's application and database."""
# mypy: ignore-errors

import os
from contextlib import nullcontext
from types import SimpleNamespace

import application  # noqa: F401
from dstack._internal.server.testing import conf

# The tests would start PostgreSQL with Docker.
database = SimpleNamespace(get_connection_url=lambda: os.environ["DSTACK_DATABASE_URL"])
conf.PostgresContainer = lambda *_, **__: nullcontext(database)
