"""A node and a gateway reject a bad `[proxy]`, and accept the examples of the manual."""

import re
import tomllib

import pytest

from docs.pages import blocks
from gateway.http_support import tracker_config
from harness import reserve_port
from harness.selection import first_in_ci

from .forward_proxy import PASSWORD, section, shows_a_password

ADDRESS = f"127.0.0.1:{reserve_port()}"
URL = f"http://{ADDRESS}"
BAD = {
    "credentials in the URL": ({"url": f"http://user:{PASSWORD}@{ADDRESS}"}, "proxy.url"),
    "credentials and no scheme": ({"url": f"user:{PASSWORD}@{ADDRESS}"}, "proxy.url"),
    "no scheme": ({"url": ADDRESS}, "proxy.url"),
    "SOCKS": ({"url": f"socks5://{ADDRESS}"}, "proxy.url"),
    "path": ({"url": f"{URL}/proxy.pac"}, "proxy.url"),
    "port out of range": ({"url": "http://127.0.0.1:99999"}, "proxy.url"),
    "empty URL": ({"url": ""}, "proxy.url"),
    "no URL": ({"exclude": ["internal.test"]}, "url"),
    "only a user name": ({"url": URL, "username": "user"}, "password_file"),
    "only a password": ({"url": URL, "password_file": "secret"}, "username"),
    "colon in the user name": ({"url": URL, "username": "a:b", "password_file": "secret"}, "proxy.username"),
    "missing password file": (
        {"url": URL, "username": "user", "password_file": "gone"},
        "proxy.password_file",
    ),
    "port in an exclusion": ({"url": URL, "exclude": ["internal.test:443"]}, "proxy.exclude"),
    "URL as an exclusion": ({"url": URL, "exclude": ["https://internal.test"]}, "proxy.exclude"),
    "list in an exclusion": ({"url": URL, "exclude": ["a.test,b.test"]}, "proxy.exclude"),
    "prefix too long": ({"url": URL, "exclude": ["10.0.0.0/33"]}, "proxy.exclude"),
    "empty exclusion": ({"url": URL, "exclude": [""]}, "proxy.exclude"),
    "unknown key": ({"url": URL, "no_proxy": ["internal.test"]}, "no_proxy"),
}


def write_secret(file):
    file.touch(0o600)
    file.write_text(PASSWORD)


def check_gateway(binaries, directory, settings):
    write_secret(directory / "secret")
    config = directory / "gateway.toml"
    config.write_text(tracker_config(URL, top=f'listen = "127.0.0.1:0"\n{section(settings)}'))
    return binaries.cli("gateway", "check", "--config", config, check=False)


@pytest.mark.parametrize("case", first_in_ci(*BAD))
def test_a_bad_value_is_rejected_by_name(make_cluster, binaries, tmp_path, case):
    settings, name = BAD[case]
    cluster = make_cluster(1, config={"proxy": settings}, start=False)
    write_secret(cluster.directory / "secret")
    checked = check_gateway(binaries, tmp_path, settings)
    assert checked.returncode != 0, checked.stdout
    for error in (cluster.nodes[0].startup_error(), checked.stderr):
        # A parser's error quotes the line, which has every name.
        assert name in re.sub(r"(?m)^.*proxy = .*$", "", error) and "unknown field `proxy`" not in error, (
            error
        )
        assert not shows_a_password(error)


def test_the_example_of_the_manual_is_valid(make_cluster, binaries, tmp_path):
    settings = tomllib.loads(blocks("operating/network.md", "toml")[0])["proxy"] | {"url": URL}
    cluster = make_cluster(1, config={"proxy": settings}, start=False)
    for directory in (cluster.directory, tmp_path):
        write_secret(directory / settings["password_file"])
    cluster.start()
    checked = check_gateway(binaries, tmp_path, settings)
    assert checked.returncode == 0, checked.stderr
