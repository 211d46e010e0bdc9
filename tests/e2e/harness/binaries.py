"""The programs of one build."""

import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from .process import environment

REPOSITORY = Path(__file__).resolve().parents[3]


@dataclass(frozen=True)
class Binaries:
    """A directory that contains `ringfence` and `examples/`."""

    directory: Path

    @classmethod
    def from_environment(cls) -> "Binaries":
        """Return the build in RINGFENCE_BIN_DIR. Default: target/debug."""
        return cls(Path(os.environ.get("RINGFENCE_BIN_DIR", REPOSITORY / "target/debug")))

    @property
    def ringfence(self) -> Path:
        return self._program("ringfence")

    def example(self, name: str) -> Path:
        return self._program(f"examples/{name}")

    def _program(self, name: str) -> Path:
        program = (self.directory / name).absolute()
        assert program.is_file(), (
            f"{program} is missing; run `cargo build --workspace --all-features --bins --examples`"
        )
        return program

    def cli(
        self, *args: object, env: Mapping[str, str] | None = None, check: bool = True, timeout_s: float = 120
    ) -> subprocess.CompletedProcess[str]:
        """Run `ringfence ARGS` to completion. With `check`, assert that it succeeds."""
        result = subprocess.run(
            [str(part) for part in (self.ringfence, *args)],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=environment(env),
            timeout=timeout_s,
            check=False,
        )
        assert not check or result.returncode == 0, f"{args} exited with {result.returncode}: {result.stderr}"
        return result
