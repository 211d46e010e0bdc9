"""The manual's three hosts in one machine. The first has the shipped unit, and the others renamed copies."""

import re

from .machine import Machine

HOSTS = {1: "a.example", 2: "b.example", 3: "c.example"}
UNIT_AND_DIRECTORIES = r"/etc/ringfence/node|/var/lib/ringfence|systemctl .*?ringfence"


def on_host(number: int, text: str) -> str:
    """Rename the unit and its directories in a script or unit file."""
    if number == 1:
        return text
    text = re.sub(r"StateDirectory=.*", lambda line: line[0].replace("ringfence", f"ringfence{number}"), text)
    return re.sub(UNIT_AND_DIRECTORIES, rf"\g<0>{number}", text).replace("node-1", f"node-{number}")


def prepare_hosts(machine: Machine) -> None:
    """Copy the unit, and adapt the files in `prod` to one network stack and one emulated CPU."""
    unit = machine.run("cat /usr/lib/systemd/system/ringfence.service")
    for number in 2, 3:
        machine.write(f"/etc/systemd/system/ringfence{number}.service", on_host(number, unit))
        machine.run(on_host(number, "mkdir -p /etc/ringfence/node"))
    for number in HOSTS:
        edits = rf"-e s/0.0.0.0/127.0.0.{number}/ -e '$a [raft]\nheartbeat_ms = 250\nelection_ms = 5000'"
        machine.run(f"sed -i {edits} prod/node-{number}/node.toml")


def follow(machine: Machine, block: str) -> str:
    """Run a block on each host that its first line names."""
    comment = block.partition("\n")[0]
    numbers = [number for number, name in HOSTS.items() if name in comment]
    assert numbers, block
    return "\n".join(machine.run(on_host(number, block)) for number in numbers)
