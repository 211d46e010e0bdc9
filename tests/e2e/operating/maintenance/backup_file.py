"""Edits a backup and keeps its checksums valid."""

import json
import struct
from dataclasses import dataclass
from typing import Any

BLOCK_BYTES = 1 << 16


def _crc_of_byte(value: int) -> int:
    for _ in range(8):
        value = (value >> 1) ^ (0x82F63B78 * (value & 1))
    return value


_TABLE = [_crc_of_byte(value) for value in range(256)]


def _crc32c(data: bytes) -> bytes:
    value = 0xFFFFFFFF
    for byte in data:
        value = _TABLE[(value ^ byte) & 0xFF] ^ (value >> 8)
    return struct.pack("<I", value ^ 0xFFFFFFFF)


@dataclass
class BackupFile:
    """`data` is the state, followed by the archive."""

    metadata: dict[str, Any]
    data: bytes

    @classmethod
    def decode(cls, file: bytes) -> "BackupFile":
        offset = 32 + struct.unpack_from("<I", file, 12)[0]
        backup = cls(json.loads(file[32:offset]), b"")
        while length := struct.unpack_from("<I", file, offset)[0]:
            offset += 8 + length
            backup.data += file[offset - length : offset]
        return backup

    def encode(self) -> bytes:
        metadata = json.dumps(self.metadata).encode()
        header = (
            b"RINGFSNP" + struct.pack("<IIQ", 1, len(metadata), self.metadata["index"]) + _crc32c(metadata)
        )
        parts = [header, _crc32c(header), metadata]
        blocks = [self.data[start : start + BLOCK_BYTES] for start in range(0, len(self.data), BLOCK_BYTES)]
        for number, block in enumerate(blocks):
            parts += [
                struct.pack("<I", len(block)),
                _crc32c(struct.pack("<QQ", number, len(block)) + block),
                block,
            ]
        footer = bytes(4) + _crc32c(self.data) + struct.pack("<QQ", len(blocks), len(self.data))
        return b"".join([*parts, footer, _crc32c(footer)])
