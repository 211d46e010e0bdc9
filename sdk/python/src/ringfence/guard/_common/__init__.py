"""Rejections, HTTP messages and other values that all parts of the guard use."""
