"""One job drafts a cart and pauses, while another changes that cart. The first then drafts again.

It needs the jobs' shop.
"""

import httpx
import ringfence

URL = "http://127.0.0.1:8080/carts/7"
client = ringfence.Client()


def draft(item: str) -> tuple[list[str], str]:
    response = httpx.get(URL).raise_for_status()
    return [*response.json(), item], response.headers["ETag"]


def save(items: list[str], version: str | None) -> None:
    condition = {"If-Match": version} if version else {"If-None-Match": "*"}
    httpx.put(URL, json=items, headers=condition, auth=ringfence.GuardAuth()).raise_for_status()


def add(item: str, is_approved: bool) -> None:
    with client.take(client.assign_job(f"add-{item}", "carts/7")) as job:
        items, version = job.step("draft", draft, item, rerunnable=True)
        if is_approved:
            job.step("save", save, items, version)
        else:
            job.pause()


with client.take(client.assign_job("create-cart-7", "carts/7")) as setup:
    setup.step("save", save, ["tea"], None)

add("jam", is_approved=False)
add("milk", is_approved=True)
try:
    add("jam", is_approved=True)  # Replays the draft without the milk.
except httpx.HTTPStatusError as error:
    print(error.response.status_code)
    add("jam", is_approved=True)  # Drafts again.
print(httpx.get(URL).json())

# Output:
# 412
# ['tea', 'milk', 'jam']
