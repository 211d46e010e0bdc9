"""Runs conflicting functions in order, and the others in parallel."""

import ringfence


def fence(lease: ringfence.Lease) -> int:
    return lease.fence


secret = ringfence.Scope("secret/payments", "shared")
fences = ringfence.Client().run_jobs(
    [
        ringfence.PlannedJob("rotate", "secret/payments", fence),
        ringfence.PlannedJob("publish", ["config/payments", secret], fence),
        ringfence.PlannedJob("docs", "site/docs", fence),
    ]
)
print("published after the rotation:", fences["publish"] > fences["rotate"])

# Output:
# published after the rotation: True
