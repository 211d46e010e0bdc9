"""The Python client, on a real cluster."""
