"""Holds a lease during long work.

Both scopes are in one lease, because acquiring them one by one can deadlock. The shared scope keeps writers
out, but lets other runs read. The lease ends unless the program reports progress every five minutes.
"""

from datetime import timedelta

import ringfence

client = ringfence.Client()
settings = ringfence.Scope("config/eu/**", "shared")

# A run and its leases end after one hour unless you set a lifetime.
with client.run("migrate", lifetime=timedelta(hours=8)) as run:
    with run.lease("database/orders", settings, wait=60, stall=300) as lease:
        for table in ("customers", "orders"):
            lease.check()
            print("migrating", table)
            lease.progress()

# Output:
# migrating customers
# migrating orders
