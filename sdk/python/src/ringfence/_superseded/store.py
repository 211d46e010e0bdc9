"""Durable idempotency keys and results."""

import errno
import hashlib
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from .._common.time import Duration, seconds
from .._common.types import Json
from .._transport.config import File
from .._transport.session import encode, new_key
from ..errors import Error, InvalidRequest

FORMAT = 1


class Record(NamedTuple):
    value: Any
    binding: Json
    """What the record is about. The oldest records have none."""


class IntentStore:
    """Superseded by `once` without a `store`.

    A store is a directory of run-once keys and results, which processes can share.
    Each file is written once, atomically, so calls need no locks.

    Use one store for each cluster and tenant. If a store has recorded the same command through another
    cluster, the SDK cannot tell whether this cluster replaced that one. The call then raises `Conflict` with
    the code `store_mismatch`, and runs nothing.

    Args:
        directory: The directory, which is created on first use. It must survive restarts.
    """

    def __init__(self, directory: File) -> None:
        self.directory = Path(directory).absolute()
        """The absolute path of the directory."""

    def key(self, slot: str) -> str:
        """Return the slot's random idempotency key, which is on disk by then."""
        if not slot:
            raise InvalidRequest("slot is empty; name the intended effect, for example by its order ID")
        return self._key(slot, {})

    def read(self, slot: str, kind: str) -> Any:
        """Return a record, or `None` if it does not exist."""
        record = self._record(slot, kind)
        return record.value if record else None

    def create(self, slot: str, kind: str, value: Any) -> bool:
        """Write a record unless it exists. Return whether this call wrote it."""
        return self._create(slot, kind, value, {})

    def prune(self, older_than: Duration) -> int:
        """Remove the slots whose outcome has been known for longer than `older_than`.

        A pruned slot is new, so calling it runs the function again. Slots without a known outcome stay.
        It is safe to prune beside running processes, and to run it again after an interruption.

        Returns:
            The number of slots removed.
        """
        cutoff, removed = time.time() - seconds("older_than", older_than), 0
        if not self.directory.exists():
            return 0
        try:
            # A second pruner could otherwise remove a slot that started again after the first removed it.
            with _locked(self.directory / "prune.lock"):
                for store in self._branches():
                    for ending in store.directory.glob(f"{'[0-9a-f]' * 64}.ending"):
                        if ending.stat().st_mtime <= cutoff:
                            # Calls replay the ending for as long as it exists, so it goes last.
                            for kind in ("key", "started", "ending"):
                                _unlink(ending.with_suffix(f".{kind}"))
                            removed += 1
        except OSError as error:
            raise Error(f"failed to prune {self.directory}: {error}", code="intent_store") from None
        return removed

    def _for_cluster(self, cluster: str) -> "IntentStore":
        return IntentStore(self.directory / "clusters" / quote(cluster, safe="").replace(".", "%2E"))

    def _branches(self) -> list["IntentStore"]:
        """Return this store, and those that it holds for further clusters."""
        return [self, *(IntentStore(each) for each in self.directory.glob("clusters/*") if each.is_dir())]

    def _file(self, slot: str, kind: str) -> Path:
        return self.directory / f"{hashlib.sha256(encode(slot)).hexdigest()}.{kind}"

    def _key(self, slot: str, binding: Json) -> str:
        while True:
            # Also for an existing key, because its writer may not have synced the directory yet.
            self._create(slot, "key", new_key(), binding)
            # The slot may have been pruned since.
            if record := self._record(slot, "key"):
                return str(record.value)

    def _record(self, slot: str, kind: str) -> Record | None:
        file = self._file(slot, kind)
        try:
            record = json.loads(file.read_bytes())
            if record["format"] != FORMAT:
                raise ValueError(f"unsupported format {record['format']}")
            return Record(record["value"], dict(record.get("binding", {})))
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError) as error:
            message = f"failed to read {file}: {error}; restore it, because deleting it can repeat an effect"
            raise Error(message, code="intent_store") from None

    def _create(self, slot: str, kind: str, value: Any, binding: Json) -> bool:
        try:
            _make_directory(self.directory)
            with tempfile.NamedTemporaryFile(dir=self.directory) as temporary:
                temporary.write(encode({"format": FORMAT, "slot": slot, "value": value, "binding": binding}))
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

    def _remove(self, slot: str, kind: str) -> None:
        try:
            _unlink(self._file(slot, kind))
        except OSError as error:
            raise Error(f"failed to write to {self.directory}: {error}", code="intent_store") from None


def _unlink(file: Path) -> None:
    file.unlink(missing_ok=True)
    _sync_directory(file.parent)


@contextmanager
def _locked(file: Path) -> Iterator[None]:
    """Hold a lock that ends with the process."""
    with file.open("ab") as handle:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(handle.fileno(), msvcrt.LK_LOCK, 1)
        else:
            import fcntl

            fcntl.flock(handle, fcntl.LOCK_EX)
        yield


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
