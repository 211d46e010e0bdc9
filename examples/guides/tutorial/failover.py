"""A worker keeps its lease while you kill the cluster's leader."""

import json
import os
import time
from pathlib import Path

import ringfence

from alerts import add

PROD = "notification-policy/prod"
nodes = json.loads(Path(os.environ["RINGFENCE_DIR"], "cluster.json").read_text())["nodes"]

client = ringfence.Client()
with client.run("A") as a, client.run("B") as b:
    with a.lease(PROD) as lease:
        print("A holds prod with token", lease.fence)

        leader = client.request("GET", "/v1/cluster")["leader"]
        [pid] = [node["pid"] for node in nodes if node["id"] == leader]
        print(f"Node {leader} is the leader. In another terminal, run: kill -9 {pid}", flush=True)
        while (successor := client.request("GET", "/v1/cluster")["leader"]) in (leader, None):
            time.sleep(0.1)
        print(f"Node {successor} is the new leader")

        print("A's lease is still", client.get_lease(lease.id)["state"])
        print(f"A adds chat with token {lease.fence}:", add("prod", "chat", lease.grant))

    with b.lease(PROD) as lease:
        print("A releases prod, and B holds it with token", lease.fence)
