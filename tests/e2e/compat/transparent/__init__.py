"""Upstreams, writes and load for the compatibility tests of transparent mode, presets and MCP tools."""
