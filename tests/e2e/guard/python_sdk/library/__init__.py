"""The Python guard in process, on PostgreSQL."""
