"""Leases through their clients: the API's input and errors, the Python SDK and `lease exec`."""
