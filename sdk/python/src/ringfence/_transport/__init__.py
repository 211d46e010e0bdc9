"""Calls to the cluster: settings, TLS, failover and event streams."""
