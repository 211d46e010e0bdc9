"""Leases through their clients: the API's input and errors, the Python SDK, `lease exec` and MCP."""
