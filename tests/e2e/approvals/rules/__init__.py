"""Approvals and policies, from the cluster to the example targets."""
