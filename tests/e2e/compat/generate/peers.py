"""Captures the peer protocol on a three-node cluster."""

from collections import defaultdict
from contextlib import ExitStack, closing
from io import BytesIO
from pathlib import Path

from harness import Cluster

from ..framing import read_varint
from ..freezes import leave_freezes
from ..peer_traffic import recorded_frames, start_recording
from ..replication import CONFIG, ENTRIES_UNTIL_PURGE, append_entries, transfer_leadership
from ..workload import Workload
from .build import Build
from .transparent import TransparentFixtures

MAX_FILE_BYTES = 400_000
# Hexadecimal digits kept per message variant, beyond its first frame.
VARIANT_BUDGET = 40_000
# The enum variants that the capture must contain. Raft response 5 (`Failed`) needs a failing node.
VARIANTS = {
    "greeting": {0, 1},
    "raft-request": set(range(7)),
    "raft-response": set(range(7)) - {5},
    "forward-request": set(range(5)),
    "forward-response": set(range(5)),
}
APPEND_CONFLICT = "raft-response 0002"


def write(build: Build, scratch: Path, output: Path) -> None:
    with closing(Cluster(scratch, build.binaries, config=CONFIG, proxied=True)) as cluster:
        for node in cluster.nodes:
            start_recording(node)
        _exercise(cluster.start())
    text = _sample([frame for node in cluster.nodes for frame in recorded_frames(node)])
    assert APPEND_CONFLICT in text, "no append conflict was captured"
    assert len(text) < MAX_FILE_BYTES, f"the capture has {len(text)} bytes"
    (output / "peer-frames.txt").write_text(text)


def _exercise(cluster: Cluster) -> None:
    run = Workload(cluster.operator.at(cluster.followers()[0].url), "default").run().api("holder")
    transfer_leadership(cluster, cluster.followers()[0])

    # An election, then a new leader whose first append conflicts with the log of the restarted node.
    failed = cluster.leader()
    failed.kill()
    append_entries(cluster, run, 1)
    transfer_leadership(cluster, cluster.followers()[0])
    failed.start().wait_ready()

    # Stop a follower shortly before the first purge: it needs a snapshot, but only few journal records.
    append_entries(cluster, run, 940 - cluster.leader().applied_index)
    cluster.wait_caught_up(failed)
    failed.stop()
    append_entries(cluster, run, ENTRIES_UNTIL_PURGE - cluster.leader().applied_index)
    cluster.wait_caught_up(failed.start().wait_ready())
    with ExitStack() as stack:
        TransparentFixtures(cluster, stack).run("forwarded", cluster.followers()[0].url)
    leave_freezes(cluster, "forwarded", cluster.followers()[0].url)
    _change_members(cluster)


def _change_members(cluster: Cluster) -> None:
    follower, leaving = cluster.followers()
    operator = cluster.operator.at(follower.url)
    joining = cluster.new_node()
    start_recording(joining)
    member = {"id": joining.id, "peer": joining.peer_address}
    joining.env["RINGFENCE_CLUSTER_NAME"] = "other"
    joining.start().wait_listening()
    assert not operator.request("POST", "/v1/cluster/members", member).is_success
    joining.stop()
    joining.env.clear()
    joining.start().wait_listening()
    cluster.cli("cluster", "add", joining.id, joining.peer_address, "--url", follower.url)
    joining.wait_ready()
    operator.call("DELETE", f"/v1/cluster/members/{leaving.id}")
    assert not operator.request("POST", "/v1/cluster/leader", {"node": 99}).is_success


def _sample(frames: list[tuple[str, bytes]]) -> str:
    """Keep one frame of each shape, preferring short frames."""
    groups: defaultdict[tuple[str, int], dict[object, bytes]] = defaultdict(dict)
    for kind, payload in frames:
        stream = BytesIO(payload)
        if kind.startswith("forward"):
            read_varint(stream)  # request number
        body = stream.read()
        # Zero bytes are absent options, empty lists and first variants, so they approximate the shape.
        shape = (len(body), body[:2], body.count(0))
        groups[kind, body[0]].setdefault(body if kind in ("hello", "greeting") else shape, payload)
    missing = {(kind, tag) for kind, tags in VARIANTS.items() for tag in tags} - groups.keys()
    assert not missing, f"message variants were not captured: {sorted(missing)}"
    lines = []
    for (kind, _), shapes in sorted(groups.items()):
        used = 0
        for payload in sorted(shapes.values(), key=len):
            if used == 0 or used + 2 * len(payload) <= VARIANT_BUDGET:
                used += 2 * len(payload)
                lines.append(f"{kind} {payload.hex()}\n")
    return "".join(lines)
