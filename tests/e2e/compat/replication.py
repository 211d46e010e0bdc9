"""Steps that force leader transfers, snapshots and snapshot transfers."""

from concurrent.futures import ThreadPoolExecutor

from harness import Api, Cluster, Node, wait_until

# Frequent snapshots and state comparisons, and no spurious elections on a busy machine.
CONFIG = {"raft.snapshot_every": 100, "raft.compare_every_ms": 250, "raft.election_ms": 1000}
# Raft purges its log in batches of 1024 entries, and only up to the last snapshot.
ENTRIES_UNTIL_PURGE = 1300


def transfer_leadership(cluster: Cluster, node: Node) -> None:
    cluster.operator.call("POST", "/v1/cluster/leader", {"node": node.id})
    wait_until(f"{node} is the leader", lambda: cluster.leader() is node)


def append_entries(cluster: Cluster, run: Api, count: int) -> None:
    """Append at least `count` log entries that hardly grow the state."""
    leader = cluster.leader()
    run, goal = run.at(leader.url), leader.applied_index + count
    path = f"/v1/leases/{run.acquire(f'app/filler-{goal}', ttl_ms=3_600_000)['id']}"
    with ThreadPoolExecutor(2) as pool:
        while leader.applied_index < goal:
            list(pool.map(lambda _: run.call("POST", f"{path}/renew", {}), range(50)))
    run.call("DELETE", path)


def snapshots(node: Node) -> set[str]:
    return {file.name for file in (node.data_dir / "snapshots").iterdir() if file.suffix != ".tmp"}
