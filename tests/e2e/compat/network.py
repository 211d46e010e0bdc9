"""Fixed host names for mock upstreams.

An approval is bound to its upstream's URL, so a fixture's URLs cannot contain a port that the system chose.
"""

from collections.abc import Mapping
from contextlib import ExitStack, closing

from gateway.presets.proxy_servers import PASSWORD, USER, UserProxy
from harness.gateway import Gateway


def route_hosts(gateway: Gateway, ports: Mapping[str, int], stack: ExitStack) -> str:
    """Start a proxy that maps each `host:port` to a loopback port, and return the gateway's `[proxy]`."""
    proxy = stack.enter_context(closing(UserProxy(ports)))
    gateway.write_file("proxy.password", PASSWORD)
    url = f"http://127.0.0.1:{proxy.server_address[1]}"
    return f'[proxy]\nurl = "{url}"\nusername = "{USER}"\npassword_file = "proxy.password"\n'
