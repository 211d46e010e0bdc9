"""Compatibility with earlier releases. See docs/reference/formats.md."""
