"""The nginx configuration of the manual works as printed, with only its addresses and files changed."""

import re
import ssl
import tomllib
from contextlib import closing

import httpx

from docs.pages import blocks
from guard.sql.proxies import _serve
from harness import reserve_port
from harness.console import CSRF_HEADER
from operating.deploy.deployment import Deployment

from .certificates import Certificate

PAGE = "operating/network.md"


def test_the_console_is_served_under_the_prefix(tmp_path, binaries, cleanup, ca):
    port, site = reserve_port(), Certificate(tmp_path, ca)
    origin = f"https://127.0.0.1:{port}"
    url = origin + httpx.URL(tomllib.loads(blocks(PAGE, "toml")[1])["console"]["url"]).path
    deployment = cleanup.enter_context(closing(Deployment(tmp_path / "nodes", binaries)))
    profile = deployment.start({"RINGFENCE_CONSOLE_URL": url}).create_tenant(tmp_path / "default")

    [config] = blocks(PAGE, "nginx")
    nodes = {
        f"{host}.example:7101": f"127.0.0.1:{node.port}"
        for host, node in zip("abc", deployment.nodes, strict=True)
    }
    files = {
        "ops.pem": site.file,
        "ops-key.pem": site.key_file,
        "ringfence-ca.pem": deployment.client / "ca.pem",
    }
    changes = {"listen 443": f"listen 127.0.0.1:{port}", **nodes}
    for old, new in (changes | {f"/etc/nginx/tls/{name}": file for name, file in files.items()}).items():
        assert old in config
        config = config.replace(old, str(new))
    paths = " ".join(
        f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")
    )
    main = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}"
    cleanup.enter_context(
        _serve("nginx", f"{main} http {{ access_log off; {paths} {config} }}", port, "-p", ".", "-c")
    )

    trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trust.load_verify_locations(ca.file)
    browser = cleanup.enter_context(httpx.Client(verify=trust, trust_env=False, follow_redirects=True))
    assert browser.get(f"{url}/ui/auth/config").json()["url"] == url
    page = browser.get(url)
    assert str(page.url).rstrip("/") == f"{url}/ui"
    assets = re.findall(r'(?:src|href)="(/[^"]+)"', page.text)
    assert assets and all(browser.get(origin + path).is_success for path in assets)

    headers, token = CSRF_HEADER | {"Origin": origin}, deployment.api(profile, "approver").token
    assert browser.post(f"{url}/ui/auth/sign-in", headers=headers, json={"token": token}).is_success
    for _ in deployment.nodes:
        assert browser.get(f"{url}/ui/api/v1/sessions/current", headers=headers).is_success
    assert (
        browser.get(f"{url}/v1/cluster").status_code == browser.get(f"{origin}/v1/cluster").status_code == 404
    )
