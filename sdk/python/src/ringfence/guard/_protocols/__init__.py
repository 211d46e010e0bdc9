"""Finds the operations in the requests of GraphQL, JSON-RPC and MCP."""
