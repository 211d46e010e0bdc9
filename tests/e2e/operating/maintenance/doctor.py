"""The findings of `ringfence doctor`."""

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from harness import Binaries, Cluster
from operating.deploy.deployment import Deployment

# Each run starts a process, so the usual polling interval would occupy a core.
INTERVAL_S = 0.4


@dataclass(frozen=True)
class Doctor:
    binaries: Binaries
    env: Mapping[str, str]

    @classmethod
    def of(cls, target: Cluster | Deployment, **env: str) -> "Doctor":
        """Return the operator's `doctor`. `env` overrides its variables."""
        base = target.cli_env() if isinstance(target, Cluster) else {"RINGFENCE_DIR": str(target.client)}
        return cls(target.binaries, base | env)

    def findings(self, check: str) -> list[Any]:
        result = self.binaries.cli("doctor", "--output", "json", env=self.env, check=False)
        assert result.stdout, result.stderr
        found = json.loads(result.stdout)["findings"]
        assert result.returncode == any(each["status"] == "fail" for each in found)
        assert all(each["next"] for each in found if each["status"] != "ok")
        return [each for each in found if each["check"] == check]

    def wait(self, check: str, status: str, *words: str, timeout_s: float = 30) -> str:
        """Wait until the worst findings of a check have this status and these words. Returns their text."""
        deadline = time.monotonic() + timeout_s
        while True:
            found = self.findings(check)
            # Some checks print nothing unless there is a problem.
            worst = max((each["status"] for each in found), key=["ok", "warn", "fail"].index, default="ok")
            text = "\n".join(
                f"{each['message']}; {each.get('next')}" for each in found if each["status"] == worst
            )
            if worst == status and all(word in text for word in words):
                return text
            assert time.monotonic() < deadline, f"expected {status} with {words} for {check}: {found}"
            time.sleep(INTERVAL_S)
