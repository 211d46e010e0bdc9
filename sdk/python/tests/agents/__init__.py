"""The tool calls of agents."""
