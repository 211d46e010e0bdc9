"""Output streams that cannot be written."""

import os
import shlex
from contextlib import suppress
from pathlib import Path

from harness import Binaries

CLOSED, FULL, STALLED, LIMITED = "closed pipe", "full disk", "stalled pipe", "file size limit"
LIMIT_KIB = 1 << 20
# Each opens the descriptor 4.
_OPEN = {
    CLOSED: 'exec 3<>"$sink" 4>"$sink" 3<&-',
    FULL: "exec 4>/dev/full",
    STALLED: 'exec 4>"$sink"',
    LIMITED: f'ulimit -f {LIMIT_KIB}; exec 4>>"$sink"',
}


class Sink:
    """`binaries` runs `ringfence` with these descriptors redirected to the sink."""

    def __init__(self, directory: Path, binaries: Binaries, kind: str, *descriptors: int) -> None:
        directory.mkdir()
        self.file = directory / "sink"
        self.binaries = Binaries(directory)
        self._pipe: int | None = None
        self._received = b""
        if kind == LIMITED:
            self.file.touch()
            os.truncate(self.file, LIMIT_KIB * 1024)  # A sparse file.
        else:
            os.mkfifo(self.file)
        if kind == STALLED:
            self._pipe = os.open(self.file, os.O_RDWR | os.O_NONBLOCK)
            with suppress(BlockingIOError):
                while True:
                    os.write(self._pipe, b"\n" * 4096)
        redirections = " ".join(f"{descriptor}>&4" for descriptor in descriptors)
        lines = [
            "#!/usr/bin/env bash",
            f"sink={shlex.quote(str(self.file))}",
            _OPEN[kind],
            f'exec {shlex.quote(str(binaries.ringfence))} "$@" {redirections} 4>&-',
        ]
        (directory / "ringfence").write_text("\n".join(lines) + "\n")
        (directory / "ringfence").chmod(0o755)

    def drain(self) -> str:
        """Empty a stalled pipe, and return all that it has carried."""
        with suppress(BlockingIOError):
            while self._pipe is not None:
                self._received += os.read(self._pipe, 1 << 16)
        return self._received.decode(errors="replace").lstrip()

    def close(self) -> None:
        if self._pipe is not None:
            os.close(self._pipe)
        self.file.unlink()
