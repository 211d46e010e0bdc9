"""A run-once write that is resent after an unknown outcome. It needs the `groups` example on port 8081."""

import httpx
import ringfence

client = ringfence.Client()


@client.once(
    "group/{group}",
    "replace",
    slot="{group}",
    command=lambda members, **_: {"members": members},
    idempotent=True,
)
def create_team(group: str, members: list[str]) -> dict[str, list[str]]:
    response = httpx.put(
        f"http://127.0.0.1:8081/v1/groups/{group}/members",
        json={"members": members},
        headers={"If-None-Match": "*"},
        auth=ringfence.GuardAuth(),
    )
    if response.status_code == 412:
        raise ringfence.Failed("the group already exists")
    return dict(response.raise_for_status().json())


print(create_team("storage", ["ann"]))

# Output:
# {'members': ['ann']}
