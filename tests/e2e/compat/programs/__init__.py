"""The SDK tests and guide programs of each release, run against the current SDKs and server."""
