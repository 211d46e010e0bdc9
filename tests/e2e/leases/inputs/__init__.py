"""Unambiguous input is accepted, ambiguous input is rejected, and none is silently changed."""
