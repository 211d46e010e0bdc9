"""Splits recorded peer connections into frames of the peer protocol."""

from collections.abc import Iterator
from io import BytesIO

from harness import Node

from .framing import read_frames, read_string, read_varint

RAFT_PURPOSE = 1
SNAPSHOT_END = 5


def start_recording(node: Node) -> None:
    """Discard earlier recordings and record new connections to `node`."""
    assert node.proxy
    node.proxy.recordings.clear()
    node.proxy.record = True


def recorded_frames(node: Node) -> Iterator[tuple[str, bytes]]:
    """Yield the kind and payload of each frame on the connections to `node`."""
    assert node.proxy
    for recording in list(node.proxy.recordings):
        sent, received = (list(read_frames(BytesIO(b))) for b in (recording.to_server, recording.to_client))
        if sent and received:
            channel = "raft" if _purpose(sent[0]) == RAFT_PURPOSE else "forward"
            yield "hello", sent[0]
            yield "greeting", received[0]
            yield from ((f"{channel}-request", payload) for payload in sent[1:])
            yield from ((f"{channel}-response", payload) for payload in received[1:])


def received_snapshot(node: Node) -> bool:
    return any(kind == "raft-request" and data[0] == SNAPSHOT_END for kind, data in recorded_frames(node))


def _purpose(hello: bytes) -> int:
    stream = BytesIO(hello)
    read_varint(stream)  # version
    read_string(stream)  # cluster name
    if read_varint(stream):
        read_varint(stream)  # cluster ID
        read_varint(stream)  # incarnation
    read_varint(stream)  # sender
    read_string(stream)  # sender's storage ID
    read_varint(stream)  # receiver
    if read_varint(stream):
        read_string(stream)  # receiver's storage ID
    return read_varint(stream)
