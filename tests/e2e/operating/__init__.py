"""Installing, running, monitoring and restoring a cluster."""
