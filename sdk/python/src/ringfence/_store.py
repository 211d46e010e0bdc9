"""Durable idempotency keys and results."""

import errno
import hashlib
import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

from ._config import File
from ._session import encode, new_key
from .errors import Error, InvalidRequest

FORMAT = 1


class IntentStore:
    """A directory that processes can share. Each file is written once, atomically, so it needs no locks."""

    def __init__(self, directory: File) -> None:
        self.directory = Path(directory).absolute()

    def key(self, slot: str) -> str:
        """Return the slot's random idempotency key, which is on disk by then."""
        if not slot:
            raise InvalidRequest("slot is empty; name the intended effect, for example by its order ID")
        self.create(slot, "key", new_key())
        return str(self.read(slot, "key"))

    def _file(self, slot: str, kind: str) -> Path:
        return self.directory / f"{hashlib.sha256(encode(slot)).hexdigest()}.{kind}"

    def read(self, slot: str, kind: str) -> Any:
        """Return a record, or `None` if it does not exist."""
        file = self._file(slot, kind)
        try:
            record = json.loads(file.read_bytes())
            if record["format"] != FORMAT:
                raise ValueError(f"unsupported format {record['format']}")
            return record["value"]
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError) as error:
            message = f"failed to read {file}: {error}; restore it, because deleting it can repeat an effect"
            raise Error(message, code="intent_store") from None

    def create(self, slot: str, kind: str, value: Any) -> bool:
        """Write a record unless it exists. Return whether this call wrote it."""
        try:
            _make_directory(self.directory)
            with tempfile.NamedTemporaryFile(dir=self.directory) as temporary:
                temporary.write(encode({"format": FORMAT, "slot": slot, "value": value}))
                temporary.flush()
                _sync(temporary.fileno())
                try:
                    os.link(temporary.name, self._file(slot, kind))
                except FileExistsError:
                    return False
                finally:
                    _sync_directory(self.directory)
            return True
        except OSError as error:
            raise Error(f"failed to write to {self.directory}: {error}", code="intent_store") from None


def _make_directory(directory: Path) -> None:
    if not directory.is_dir():
        _make_directory(directory.parent)
        directory.mkdir(0o700, exist_ok=True)
        _sync_directory(directory.parent)


def _sync_directory(directory: Path) -> None:
    if os.name == "posix":
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            _sync(descriptor)
        finally:
            os.close(descriptor)


def _sync(descriptor: int) -> None:
    """Write a file through to the medium. On macOS, `fsync` leaves it in the drive's cache."""
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Some file systems, such as network mounts, lack the call. Any other error is a failed write.
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)
