"""Runs a systemd unit's command without systemd."""

import shlex
from dataclasses import dataclass

from .host import Host


@dataclass(frozen=True)
class Unit:
    host: Host
    name: str

    def values(self, key: str) -> list[str]:
        lines = self.host.run("cat", f"/usr/lib/systemd/system/{self.name}.service").splitlines()
        return [line.removeprefix(f"{key}=") for line in lines if line.startswith(f"{key}=")]

    @property
    def account(self) -> Host:
        return self.host.as_user(*self.values("User"), *self.values("Group"))

    def command(self, *wrapper: object) -> list[str]:
        """Return ExecStart, with the unit's account and only its environment."""
        [start] = self.values("ExecStart")
        variables = self.values("Environment")
        return self.account.command(*wrapper, "env", "-i", "-C", "/", *variables, *shlex.split(start))

    def allowed_system_calls(self) -> set[str]:
        allowed = self._expand(["@default"])
        for value in self.values("SystemCallFilter"):
            calls = self._expand(value.removeprefix("~").split())
            allowed = allowed - calls if value.startswith("~") else allowed | calls
        return allowed

    def _expand(self, names: list[str]) -> set[str]:
        calls = {name for name in names if not name.startswith("@")}
        for group in set(names) - calls:
            _, *lines = self.host.run("systemd-analyze", "syscall-filter", group).splitlines()
            calls |= self._expand([line.strip() for line in lines if line.strip() and "#" not in line])
        return calls
