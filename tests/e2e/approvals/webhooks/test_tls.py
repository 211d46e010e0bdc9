"""A receiver's certificate is verified."""

import ssl
from contextlib import closing

from harness import wait_until

from .receiver import Receiver
from .support import count, freeze


def test_a_private_ca_is_trusted_only_by_the_webhook_that_names_it(make_cluster, binaries, cleanup, tmp_path):
    binaries.cli("cluster", "certs", "--dir", tmp_path, "--name", "test", "--node", "1=127.0.0.1")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "node-1.pem", tmp_path / "node-1-key.pem")
    trusted, untrusted = (
        cleanup.enter_context(closing(Receiver(name, tmp_path))).start(tls)
        for name in ("trusted", "untrusted")
    )
    webhooks = [
        trusted.config(url=trusted.url.replace("http:", "https:"), ca_file=str(tmp_path / "ca.pem")),
        untrusted.config(url=untrusted.url.replace("http:", "https:")),
    ]
    cluster = make_cluster(1, config={"webhooks": webhooks})

    assert trusted.verify(trusted.wait_accepted(freeze(cluster, "default")))

    wait_until("the other delivery fails", lambda: count(cluster, "deliveries_total", "untrusted", "failed"))
    assert untrusted.deliveries == []
