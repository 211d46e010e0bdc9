"""Fault injection at each step of a gateway write."""
