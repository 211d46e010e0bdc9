"""Runs the shell blocks of a manual page unchanged, on the machine that each block's comment names."""

import re
import textwrap

from docs.pages import read
from harness import Process, wait_until

from .network import WORKSTATION, Network

# The first terminal keeps its exported variables, host lists and functions from block to block.
TERMINAL = """touch .variables; source .variables
trap '(export -p; declare -f; declare -p hosts gateways 2>/dev/null || true) >.variables' EXIT
{}"""


def shell_blocks(text: str) -> list[str]:
    return [textwrap.dedent(block) for block in re.findall(r"(?ms)^ *```sh\n(.*?)^ *```", text)]


def section(page: str, heading: str) -> list[str]:
    """Return the shell blocks between a heading of an operator's page and the next."""
    _, text = read(f"operating/{page}.md").split(f"## {heading}\n")
    found = shell_blocks(text.partition("\n##")[0])
    assert found, f"{page} has no commands under {heading}"
    return found


class Reader:
    """`running` has the commands left in the foreground, by host name or terminal."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.running: dict[str, Process] = {}
        self._blocks: list[str] = []

    def open(self, page: str, until: str) -> None:
        """Queue the blocks of a page that precede a heading."""
        assert not self._blocks, f"not followed: {self._blocks}"
        text = read(page)
        self._blocks = shell_blocks(text[: text.index(f"\n## {until}\n")])

    def follow_section(self, page: str, heading: str) -> str:
        return "".join(map(self.run, section(page, heading)))

    def follow(self, through: str) -> str:
        """Run the blocks up to the next one that contains this text, and return that one's output."""
        while True:
            block = self._blocks.pop(0)
            output = self.run(block)
            if through in block:
                return output

    @property
    def finished(self) -> bool:
        return not self._blocks

    def run(self, block: str) -> str:
        comment = block.partition("\n")[0]
        if comment.startswith("# On "):
            hosts = re.findall(r"\w+\.example", comment)
            if "\nringfence serve" not in block:
                return "".join(self.network.ssh(host, block) for host in hosts)
            for host in hosts:
                self.running[host] = self._serve(host, block)
        elif terminal := re.fullmatch(r"# In a (\w+ terminal)", comment):
            self.running[terminal[1]] = self.network.spawn(WORKSTATION, block)
        else:
            return self.type(block)
        return ""

    def _serve(self, host: str, block: str) -> Process:
        node = self.network.spawn(host, block)
        wait_until(f"{host} logs its start", lambda: "the node is up" in node.stderr or not node.running)
        assert node.running, node.stderr
        return node

    def type(self, script: str) -> str:
        """Run a script in the workstation's first terminal."""
        return self.network.run(WORKSTATION, TERMINAL.format(script))

    def is_served(self, host: str, certificate: str) -> bool:
        served = self.type(f"openssl s_client -connect {host}:7101 </dev/null 2>/dev/null || true")
        return (self.network.home(WORKSTATION) / certificate).read_text().strip() in served
