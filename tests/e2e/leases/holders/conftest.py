"""Each module shares a cluster, and each test has its own tenant."""

from leases.holders.fixtures import cluster, mcp, tenant

__all__ = ["cluster", "mcp", "tenant"]
