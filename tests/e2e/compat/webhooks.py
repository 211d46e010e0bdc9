"""The webhook whose cursor is in the stored node."""

from harness import Node
from harness.gateway import MockUpstream


def send_webhooks(node: Node, receiver: MockUpstream) -> None:
    secret = node.config_file.with_name("pager.secret")
    secret.touch(mode=0o600)
    secret.write_text("whsec_" + "A" * 43 + "=")
    node.config["console.url"] = "https://ringfence.test"
    node.config["webhooks"] = [{"name": "pager", "url": receiver.url, "secret_file": secret.name}]
