"""The guard with real PostgreSQL, nginx and PgBouncer."""
