"""The shipped alert rules and dashboard."""
