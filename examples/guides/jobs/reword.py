"""A retry words its comment differently, and gets the first one's response. It needs `shop.py`."""

from contextlib import suppress

import httpx
import ringfence

model_outputs = iter(["Your order is late.", "Your order is delayed."])


def comment(job: ringfence.TakenLease, order: int) -> int:
    url = f"http://127.0.0.1:8080/orders/{order}/comment"
    try:
        response = httpx.post(url, json={"text": next(model_outputs)}, auth=ringfence.GuardAuth(job))
    except ringfence.AlreadyWritten as first:
        if first.response is None:
            raise
        response = first.response

    if job.attempt == 1:
        raise TimeoutError  # Stands in for a crash.
    return int(response.raise_for_status().json()["id"])


client = ringfence.Client()
job_id = client.assign_job("apologize-10", "orders/10")
for _ in range(2):
    with suppress(TimeoutError), client.take(job_id) as job:
        print("comment", job.step("comment", comment, job, 10))
print(httpx.get("http://127.0.0.1:8080/orders/10").json())

# Output:
# comment …
# ['comment']
