"""Length-prefixed frames and postcard primitives, as used by the peer and client frame protocols."""

from collections.abc import Iterator
from io import BufferedIOBase


def frame(payload: bytes) -> bytes:
    return len(payload).to_bytes(4, "little") + payload


def read_frames(stream: BufferedIOBase) -> Iterator[bytes]:
    """Yield the payload of each complete frame."""
    while len(prefix := stream.read(4)) == 4:
        length = int.from_bytes(prefix, "little")
        if len(payload := stream.read(length)) == length:
            yield payload


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def read_varint(stream: BufferedIOBase) -> int:
    byte = stream.read(1)[0]
    return byte if byte < 0x80 else byte & 0x7F | read_varint(stream) << 7


def string(text: str) -> bytes:
    return varint(len(text.encode())) + text.encode()


def read_string(stream: BufferedIOBase) -> str:
    return stream.read(read_varint(stream)).decode()
