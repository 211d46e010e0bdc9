"""Holds a lease on two scopes during long work, and checks it before each action."""

from datetime import timedelta

import ringfence

client = ringfence.Client()
settings = ringfence.Scope("config/eu/**", "shared")

# By default, a run and its leases end after one hour of work.
with client.run("migrate", lifetime=timedelta(hours=8)) as run:
    with run.lease("database/orders", settings, wait=60, stall=300) as lease:
        for table in ("customers", "orders"):
            lease.check()
            print("migrating", table)
            lease.progress()

# Output:
# migrating customers
# migrating orders
