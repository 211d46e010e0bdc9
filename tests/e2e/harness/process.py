"""Background processes with their output in files."""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

# kubectl, gh and the other Go programs then collect garbage less often, which shortens their start.
QUICK_GO = {"GOGC": "400"}
# Parsing the system's CAs costs a process more than its requests. The key of this CA was discarded.
NO_SYSTEM_CAS = {"SSL_CERT_FILE": str(Path(__file__).with_name("unused_ca.crt")), "SSL_CERT_DIR": ""}


def environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment without the developer's own ringfence settings."""
    # pytest removes its variable between two tests, while another thread may be here.
    names = [name for name in os.environ if not name.startswith(("RINGFENCE_", "RUST_LOG"))]
    inherited = {name: value for name in names if (value := os.environ.get(name)) is not None}
    return {**inherited, "NO_COLOR": "1", **QUICK_GO, **(extra or {})}


class Process:
    """A process group that appends to `OUTPUT.out` and `OUTPUT.log`. Options go to `Popen`."""

    def __init__(
        self, command: Sequence[object], output: Path, env: Mapping[str, str] | None = None, **options: Any
    ) -> None:
        self._stdout, self._stderr = Path(f"{output}.out"), Path(f"{output}.log")
        with self._stdout.open("ab") as stdout, self._stderr.open("ab") as stderr:
            self._offsets = {self._stdout: stdout.tell(), self._stderr: stderr.tell()}
            self._child = subprocess.Popen(
                [str(part) for part in command],
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                env=environment(env),
                start_new_session=True,
                **options,
            )
        self.pid = self._child.pid

    @property
    def running(self) -> bool:
        return self._child.poll() is None

    @property
    def stdout(self) -> str:
        return self._read(self._stdout)

    @property
    def stderr(self) -> str:
        return self._read(self._stderr)

    def _read(self, file: Path) -> str:
        return file.read_bytes()[self._offsets[file] :].decode(errors="replace")

    def wait(self, timeout_s: float = 60) -> int:
        """Wait for the process to exit and return its exit code."""
        return self._child.wait(timeout_s)

    def stop(self, signal_number: int = signal.SIGTERM) -> int:
        """Shut down gracefully and return the exit code."""
        self._child.send_signal(signal_number)
        try:
            return self.wait()
        finally:
            self.kill()

    def kill(self) -> None:
        if self.running:
            os.killpg(self.pid, signal.SIGKILL)
            self.wait()
