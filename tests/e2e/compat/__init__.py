"""Compatibility with release 0.1.0. See docs/reference/formats.md."""
