"""Lease holders, such as `lease exec`."""
