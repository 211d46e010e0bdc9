"""Reseeds a restored database. It needs credentials that can create a run."""

import ringfence
from ringfence.guard import Guard

with (
    ringfence.Client() as client,
    client.run() as run,
    run.lease("ops/restore") as lease,
    Guard("postgresql:///notes", jwks=client.jwks()) as guard,
):
    report = guard.reseed(lease.grant)
    print("grants before fence", report.fence, "are now rejected")
    print("versions continue above", report.version_floor)

# Output:
# grants before fence … are now rejected
# versions continue above …
