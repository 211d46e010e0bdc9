"""`exec --confine`, as an ordinary user and as root. Each blocked probe succeeds under plain `exec`."""
