"""A job's history as its writing calls, and the state of each. This package does no I/O."""
