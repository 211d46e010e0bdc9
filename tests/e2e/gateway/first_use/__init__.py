"""The first commands of a new user: `up`, `gateway add` and `exec`."""
