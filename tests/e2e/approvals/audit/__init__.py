"""Audit queries and exports."""
