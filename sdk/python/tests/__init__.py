"""The SDK's decisions, tested in process. Tests with a cluster or a database are in tests/e2e."""
