"""The console address from `ringfence up`, and the sign-in link from `ringfence ui`."""

import re
from urllib.parse import parse_qs, urlsplit

import pytest

from harness import ConsoleClient, wait_until

from .support import CURRENT


def follow(stdout):
    """Redeem a link, and return the session and the link's query."""
    assert re.fullmatch(r"http://127\.0\.0\.1:\d+/ui/sign-in(\?\S+)?#code=rfl_\S+\n", stdout)
    link = urlsplit(stdout.strip())
    console, code = ConsoleClient(f"http://{link.netloc}"), link.fragment.removeprefix("code=")
    session = console.sign_in(code).api("GET", CURRENT).json()
    assert console.try_sign_in(code).status_code == 401
    return session, parse_qs(link.query)


def test_a_local_cluster_prints_the_address_and_signs_in_with_all_roles(binaries, spawn, tmp_path):
    up = spawn(binaries.ringfence, "up", "--port", 0, "--dir", tmp_path / "local")
    address = wait_until("`up` prints the address", lambda: re.search(r"(http://[\d.:]+)/ui\b", up.stderr))
    wait_until("`up` is ready", lambda: "\n" in up.stdout)
    assert re.fullmatch(r"ready \S+\n", up.stdout)
    assert ConsoleClient(address[1]).send("GET", "/ui").status_code == 200
    env = {"RINGFENCE_DIR": str(tmp_path / "local")}

    session, _ = follow(binaries.cli("ui", env=env).stdout)
    assert sorted(session["roles"]) == ["admin", "approver", "auditor"]
    session, _ = follow(binaries.cli("ui", "--role", "auditor", env=env).stdout)
    assert session["roles"] == ["auditor"]


def test_the_link_has_the_role_of_the_token_and_opens_the_page(cluster, tenant):
    page = "/ui/leases?prefix=orders/&q=a+b"
    session, query = follow(cluster.cli("ui", "--page", page, token=tenant.approver.token).stdout)
    assert (session["tenant"], session["roles"], query) == (tenant.name, ["approver"], {"next": [page]})


@pytest.mark.parametrize("page", ["https://elsewhere.example/ui", "/v1/tokens"])
def test_a_page_outside_the_console_is_rejected(cluster, tenant, page):
    result = cluster.cli("ui", "--page", page, token=tenant.approver.token, check=False)
    assert (result.returncode, result.stdout) == (2, "")
    assert "/ui" in result.stderr


def test_an_unknown_token_gets_no_link(cluster):
    result = cluster.cli("ui", token="unknown", check=False)
    assert (result.returncode, result.stdout) == (4, "")
