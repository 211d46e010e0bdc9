"""Lease holders: `lease exec` and the MCP server."""
