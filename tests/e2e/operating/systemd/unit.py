"""A unit in the virtual machine."""

import shlex
from dataclasses import dataclass

from .machine import Machine


@dataclass(frozen=True)
class Unit:
    machine: Machine
    name: str
    directory: str
    config: str
    probe: str

    @classmethod
    def node(cls, machine: Machine) -> "Unit":
        config = "/etc/ringfence/node/node.toml"
        probe = f"ringfence health --ready --config {config}"
        return cls(machine, "ringfence", "/etc/ringfence/node", config, probe)

    @classmethod
    def gateway(cls, machine: Machine) -> "Unit":
        config = "/etc/ringfence/gateway/gateway.toml"
        probe = "curl -fs http://127.0.0.1:7300/readyz"
        return cls(machine, "ringfence-gateway", "/etc/ringfence/gateway", config, probe)

    def show(self, name: str) -> str:
        return self.machine.run(f"systemctl show --value --property={name} {self.name}")

    def override(self, text: str) -> None:
        """Replace the override, as `systemctl edit` does."""
        self.machine.write(f"/etc/systemd/system/{self.name}.service.d/override.conf", text)
        self.machine.run("systemctl daemon-reload")

    def edit(self, sed_script: str) -> None:
        self.machine.run(f"sed -i {shlex.quote(sed_script)} {self.config}")

    def restart(self) -> None:
        self.machine.run(f"systemctl restart {self.name}")
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        self.machine.wait_for(self.probe)

    def wait_for_log(self, text: str) -> None:
        """Wait for a line of the latest start."""
        start = f"_SYSTEMD_INVOCATION_ID={self.show('InvocationID')}"
        self.machine.wait_for(f"journalctl --output=cat {start} | grep -F -e {shlex.quote(text)}")

    def assert_start_fails(self, cause: str) -> None:
        self.machine.fail(f"systemctl restart {self.name}")
        # A unit that will be restarted is in the state auto-restart.
        assert self.show("SubState") == "failed"
        assert cause in self.show("StatusText")
