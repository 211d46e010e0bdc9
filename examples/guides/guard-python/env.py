"""Alembic's `env.py` for the guide's shop."""

from alembic import context
from shop_app import models

from shop import Base, engine

with engine.connect() as connection:
    context.configure(connection, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()
    models.migrate(connection)
    # With `transaction_per_migration`, Alembic leaves a transaction open, which `migrate` has joined.
    connection.commit()
