"""A group changes between a job's draft and its write. It needs the `groups` example on port 8081."""

import httpx
import ringfence

URL = "http://127.0.0.1:8081/v1/groups/reviewers/members"
client = ringfence.Client()


def draft(member: str) -> tuple[list[str], str]:
    response = httpx.get(URL).raise_for_status()
    return [*response.json()["members"], member], response.headers["ETag"]


def save(members: list[str], version: str | None) -> None:
    condition = {"If-Match": version} if version else {"If-None-Match": "*"}
    httpx.put(
        URL, json={"members": members}, headers=condition, auth=ringfence.GuardAuth()
    ).raise_for_status()


def add(member: str, is_approved: bool) -> None:
    with client.take(client.assign(f"add-{member}", "group/reviewers", strict=True)) as lease:
        members, version = lease.step("draft", draft, member, rerunnable=True)
        if is_approved:
            lease.step("save", save, members, version)
        else:
            lease.pause()


with client.take(client.assign("create-reviewers", "group/reviewers", strict=True)) as setup:
    setup.step("save", save, ["ann"], None)

add("cy", is_approved=False)
add("bo", is_approved=True)
try:
    add("cy", is_approved=True)  # Replays the draft without bo.
except httpx.HTTPStatusError as error:
    print(error.response.status_code)
    add("cy", is_approved=True)  # Drafts again.
print(httpx.get(URL).json()["members"])

# Output:
# 412
# ['ann', 'bo', 'cy']
