"""Runs and their leases: acquisition, renewal, revocation and release."""
