"""A run-once method whose `command` leaves out the comment, so that a reworded call replays."""

import httpx
import ringfence

client = ringfence.Client()


class Deployer:
    def __init__(self, region: str) -> None:
        self.region = region
        self.http = httpx.Client()

    @client.once(
        "release/{self.region}",
        "deploy",
        slot="{self.region}/{ticket}",
        command=lambda version, **_: {"version": version},
    )
    def deploy(self, ticket: str, version: str, comment: str) -> str:
        return f"deployed {version} to {self.region} ({comment})"


print(Deployer("eu").deploy("T-118", "1.4.2", "first try"))
print(Deployer("eu").deploy("T-118", "1.4.2", "second try"))
print(Deployer("us").deploy("T-118", "1.4.2", "first try"))

# Output:
# deployed 1.4.2 to eu (first try)
# deployed 1.4.2 to eu (first try)
# deployed 1.4.2 to us (first try)
