"""An SSH upstream whose command needs approval."""

from contextlib import ExitStack

from gateway.real.sshd import Sshd
from harness.gateway import Gateway

from .network import route_hosts
from .shop import SECRETS, Shop, Write


def configure(gateway: Gateway, shop: Shop, sshd: Sshd, stack: ExitStack) -> None:
    """Serve the shop, and the command `touch` on the host."""
    for name, text in (SECRETS | {"web.key": sshd.client_key.private}).items():
        gateway.write_file(name, text)
    proxy = route_hosts(gateway, {"shop.test:80": shop.port, "web.test:22": sshd.port}, stack)
    gateway.configure(f"""{proxy}{shop.config.replace(shop.url, "http://shop.test")}
        [upstreams.web]
        mode = "explicit"
        url = "ssh://deploy@web.test"
        auth = {{ type = "ssh_key", secret_file = "web.key" }}
        host_key = "{sshd.host_keys[0].public}"
        approval = "writes"
        [upstreams.web.commands.touch]
        argv = ["touch", "{{name}}"]
        params.name = "string"
        resource = "app/shop/host/{{name}}"
    """)


def touch(name: str) -> Write:
    return Write("/web/commands/touch", f'{{"name": "{name}"}}')
