"""Nine agents share three staging environments, in the order of their arrival."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import ringfence

client = ringfence.Client()
staging = ringfence.OneOf("staging/a", "staging/b", "staging/c")


def try_branch(branch: str) -> str:
    with client.run(f"try-{branch}") as run:
        with run.lease(f"branch/{branch}", staging, wait=timedelta(hours=8)) as lease:
            time.sleep(1)  # Deploy the branch to `lease.chosen`, and test it.
            return f"{branch} was tested on {lease.chosen}"


with ThreadPoolExecutor(9) as agents:
    results = list(agents.map(try_branch, [f"fix-{number}" for number in range(1, 10)]))
print(results[0])
print(results[-1])

# Output:
# fix-1 was tested on staging/…
# fix-9 was tested on staging/…
