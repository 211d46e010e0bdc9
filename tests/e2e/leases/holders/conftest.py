"""Each module shares a cluster, and each test has its own tenant."""

from leases.holders.fixtures import cluster, tenant

__all__ = ["cluster", "tenant"]
