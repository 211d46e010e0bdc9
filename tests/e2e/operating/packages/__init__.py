"""The archives, Debian packages and container images."""
