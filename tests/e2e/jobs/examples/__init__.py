"""Tests of the agent framework examples and the pytest fixtures."""
