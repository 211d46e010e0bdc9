"""An SSH upstream whose command needs approval."""

from gateway.real.sshd import Sshd
from harness.gateway import Gateway

from .shop import SECRETS, Shop, Write


def configure(gateway: Gateway, shop: Shop, sshd: Sshd) -> None:
    """Serve the shop, and the command `touch` on the host."""
    for name, text in (SECRETS | {"web.key": sshd.client_key.private}).items():
        gateway.write_file(name, text)
    gateway.configure(f"""{shop.config}
        [upstreams.web]
        url = "ssh://deploy@127.0.0.1:{sshd.port}"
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
