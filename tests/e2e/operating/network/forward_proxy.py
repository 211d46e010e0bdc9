"""tinyproxy on loopback, and host names that lead to the tests' servers only through it."""

import base64
import re
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from gateway.real.support import TOOLS, program, wait_ready
from harness import Process, reserve_port
from harness.node import toml_value

REMOTE = "remote.test"
# These can be reached both directly and through the proxy.
INTERNAL = ("internal.test", "api.internal.test", "notinternal.test")
# Linux connects this address to 127.0.0.1, but it does not count as loopback.
ADDRESS = "0.0.0.0"
USERNAME, PASSWORD, WRONG_PASSWORD = "ringfence", "canary-7Qx.Zp9_Lm4", "canary-wrong-Vw2Rt"


def resolver(directory: Path, remote_address: str = "127.0.0.2") -> dict[str, str]:
    """Return variables that resolve the names without DNS. No server listens at the default for REMOTE."""
    hosts = directory / "hosts"
    hosts.write_text(f"{remote_address} {REMOTE}\n" + "".join(f"127.0.0.1 {name}\n" for name in INTERNAL))
    library = next((TOOLS / "openssh").glob("usr/lib/*/libnss_wrapper.so"), "libnss_wrapper.so")
    return {"LD_PRELOAD": str(library), "NSS_WRAPPER_HOSTS": str(hosts)}


def remote(url: str, host: str = REMOTE) -> str:
    return url.replace("127.0.0.1", host)


def section(settings: Mapping[str, Any]) -> str:
    """Return `[proxy]` as one line of TOML."""
    return f"proxy = {toml_value(dict(settings))}\n"


def shows_a_password(text: str) -> bool:
    passwords = (PASSWORD, WRONG_PASSWORD)
    encoded = (base64.b64encode(f"{USERNAME}:{password}".encode()).decode() for password in passwords)
    return any(secret in text for secret in (*passwords, *encoded))


class ForwardProxy:
    """Opens tunnels only to `ports`, on the hosts above. `client_env` is for the processes that use it."""

    process: Process

    def __init__(self, directory: Path, ports: Sequence[int], authenticates: bool) -> None:
        assert ports, "without a port, tinyproxy allows all"
        self.port = reserve_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self._directory = directory
        self._authenticates = authenticates
        (directory / "client").mkdir(parents=True)
        self.client_env = resolver(directory / "client")
        allowed = "".join(f"^{re.escape(host)}$\n" for host in (REMOTE, *INTERNAL, ADDRESS))
        (directory / "filter").write_text(allowed)
        lines = [
            f"Port {self.port}",
            "Listen 127.0.0.1",
            "LogLevel Connect",
            f'Filter "{directory / "filter"}"',
            "FilterDefaultDeny Yes",
            *(f"ConnectPort {port}" for port in ports),
            *([f"BasicAuth {USERNAME} {PASSWORD}"] if authenticates else []),
        ]
        (directory / "config").write_text("\n".join(lines) + "\n")

    def start(self) -> "ForwardProxy":
        command = [program("tinyproxy", "tinyproxy"), "-d", "-c", self._directory / "config"]
        self.process = Process(command, self._directory / "output", resolver(self._directory, "127.0.0.1"))

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        wait_ready(self.process, listens)
        return self

    def close(self) -> None:
        if hasattr(self, "process"):
            self.process.kill()

    def settings(self, password: str = PASSWORD, **changes: Any) -> dict[str, Any]:
        """Return the keys of `[proxy]`. A key that is None is left out."""
        settings = {"url": self.url}
        if self._authenticates:
            file = self._directory / "password"
            file.touch(0o600)
            file.write_text(f"{password}\n")
            settings |= {"username": USERNAME, "password_file": str(file)}
        return {key: value for key, value in (settings | changes).items() if value is not None}

    def faulty_settings(self, fault: str) -> dict[str, Any]:
        """Return the settings for one of FAULTS. For a refused port, the proxy must not allow it."""
        if fault == "wrong address":
            return self.settings(url=f"http://127.0.0.1:{reserve_port()}")
        if fault == "no credentials":
            return self.settings(username=None, password_file=None)
        return self.settings(WRONG_PASSWORD if fault == "wrong password" else PASSWORD)

    @property
    def tunnels(self) -> set[str]:
        """The `host:port` of each request, including the refused ones. All requests must be for tunnels."""
        requests = re.findall(r"Request \(file descriptor \d+\): (\S+) (\S+)", self.process.stdout)
        assert {method for method, _ in requests} <= {"CONNECT"}, requests
        return {target for _, target in requests}


# The setting that the error of each fault names.
FAULTS = {
    "wrong address": "proxy.url",
    "wrong password": "proxy.password_file",
    "no credentials": "proxy.username",
    "refused port": "proxy.exclude",
}
