"""Pays by wallet if the card is declined. The retry does not try the card again. It needs the jobs' shop."""

from contextlib import suppress

import httpx
import ringfence


def post(order: int, action: str) -> None:
    url = f"http://127.0.0.1:8080/orders/{order}/{action}"
    httpx.post(url, auth=ringfence.GuardAuth()).raise_for_status()


client = ringfence.Client()
job_id = client.assign_job("pay-11", "orders/11")
for _ in range(2):
    with suppress(TimeoutError), client.take(job_id) as job:
        try:
            job.step("card", post, 11, "pay")
        except httpx.HTTPStatusError as error:
            if error.response.status_code != 403:
                raise
            job.step("wallet", post, 11, "wallet")
        if job.attempt == 1:
            raise TimeoutError  # Stands in for a crash.
print(httpx.get("http://127.0.0.1:8080/orders/11").json())

# Output:
# ['wallet']
