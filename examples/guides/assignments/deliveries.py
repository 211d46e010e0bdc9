"""Plays the orchestrator and four deliveries of one job."""

import ringfence

from jobs import create_group

client = ringfence.Client()
assignment = client.assign("request-41", "group/on-call", wait=60)

for owner, fails in [("ann", True), ("ann", True), ("bob", False), ("ann", False)]:
    try:
        with client.take(assignment) as lease:
            print(create_group(lease, "on-call", owner))
            if fails:
                raise TimeoutError
    except TimeoutError:
        pass
    except ringfence.AssignmentFinished:
        print("already finished")

# Output:
# created
# replayed
# done by an earlier attempt
# already finished
