"""Connections, migrations, and the patches that keep a driver inside the transaction of a write."""
