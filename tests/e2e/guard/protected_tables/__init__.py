"""Protected tables on real PostgreSQL."""
