"""The client frame protocol, version 1, implemented independently of the Rust client."""

import json
import socket
from io import BytesIO

import httpx

from .framing import frame, read_frames, read_string, read_varint, string, varint
from .workload import Json

PREFACE = b"ringfence frames 1\r\n"
REQUEST, RESPONSE, CANCEL, PING = (bytes([tag]) for tag in range(4))


def encode_request(call: int, method: str, path: str, headers: dict[str, str], body: bytes = b"") -> bytes:
    fields = varint(len(headers)) + b"".join(string(name) + string(value) for name, value in headers.items())
    return frame(REQUEST + varint(call) + string(method) + string(path) + fields + body)


def decode_response(payload: bytes) -> Json:
    stream = BytesIO(payload)
    if stream.read(1) != RESPONSE:
        return {"control": payload.hex()}
    call, status = read_varint(stream), read_varint(stream)
    headers = {read_string(stream): read_string(stream) for _ in range(read_varint(stream))}
    return {
        "call": call,
        "status": status,
        "headers": {name: headers.get(name) for name in ("content-type", "etag", "idempotency-replayed")},
        "body": json.load(stream),
    }


def exchange(url: str, messages: list[bytes]) -> list[bytes]:
    """Send the messages on one connection and return the payload of the frame that follows each."""
    address, responses = httpx.URL(url), []
    with (
        socket.create_connection((address.host, address.port or 80), 60) as tcp,
        tcp.makefile("rb") as stream,
    ):
        for message in messages:
            tcp.sendall(message)
            responses.append(next(read_frames(stream)))
    return responses
