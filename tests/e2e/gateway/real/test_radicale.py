"""Radicale, a CalDAV server with basic authentication and content-hash ETags."""

import sys
from contextlib import ExitStack

import httpx
import pytest

from harness import Process, reserve_port

from .support import holder, result, wait_ready

pytestmark = pytest.mark.matrix

PASSWORD = "radicale-upstream-password"
CREATE = {"If-None-Match": "*"}
ROUTES = "".join(
    f"""
    [[upstreams.dav.routes]]
    method = "{method}"
    path = "/team/{path}"
    resource = "calendars/team/{path.rstrip("/")}"
    action = "{action}"
    """
    for method, path, action in [
        ("MKCALENDAR", "{calendar}/", "create"),
        ("GET", "{calendar}/{event}", "read"),
        ("PUT", "{calendar}/{event}", "update"),
        ("DELETE", "{calendar}/{event}", "delete"),
    ]
)
EVENT = """BEGIN:VCALENDAR
VERSION:2.0
PRODID:test
BEGIN:VEVENT
UID:standup
DTSTAMP:20250101T000000Z
DTSTART:20250102T090000Z
SUMMARY:{}
END:VEVENT
END:VCALENDAR
"""


@pytest.fixture(scope="module")
def radicale(tmp_path_factory):
    """A client with direct access."""
    directory, address = tmp_path_factory.mktemp("radicale"), f"127.0.0.1:{reserve_port()}"
    (directory / "users").write_text(f"team:{PASSWORD}\n")
    flags = f"""--config= --server-hosts={address} --storage-filesystem-folder=data --auth-type=htpasswd
        --auth-htpasswd-filename=users --auth-htpasswd-encryption=plain --auth-delay=0.01"""
    with ExitStack() as stack:
        server = Process(
            [sys.executable, "-m", "radicale", *flags.split()], directory / "server", cwd=directory
        )
        stack.callback(server.kill)
        client = httpx.Client(
            base_url=f"http://{address}", auth=("team", PASSWORD), timeout=30, trust_env=False
        )
        stack.enter_context(client)
        wait_ready(server, lambda: client.request("PROPFIND", "/team/").is_success)
        yield client


class Event:
    """One event in the test's own calendar."""

    def __init__(self, radicale, gateway, tenant):
        self.radicale, self.gateway = radicale, gateway
        self.run = holder(tenant, "calendars/team/**")
        self.path = f"/team/{tenant.name}/daily%20standup@example.ics"

    def send(self, method, headers=None, body=None, key=None):
        return self.gateway.request(self.run.api, method, f"/dav{self.path}", body, key, headers)

    def put(self, summary, headers, key=None):
        return self.send(
            "PUT", {"Content-Type": "text/calendar", **headers}, EVENT.format(summary).encode(), key
        )

    def stored_summary(self):
        return self.radicale.get(self.path).text.split("SUMMARY:")[1].splitlines()[0]


@pytest.fixture
def make_event(radicale, make_gateway, tenant):
    radicale.request("MKCALENDAR", f"/team/{tenant.name}/").raise_for_status()

    def make(password=PASSWORD):
        config = f"""
            [upstreams.dav]
            mode = "explicit"
            url = "{radicale.base_url}"
            auth = {{ type = "basic", username = "team", secret_file = "password" }}
            version.source = "header"
            {ROUTES}"""
        return Event(radicale, make_gateway(config, {"password": f"{password}\n"}), tenant)

    return make


def if_match(response):
    return {"If-Match": response.raise_for_status().headers["etag"]}


def test_radicale_checks_forwarded_preconditions(make_event):
    event = make_event()
    first = if_match(event.put("A", CREATE))
    assert result(event.put("B", CREATE)) == 412
    second = if_match(event.put("B", first))
    assert result(event.put("C", first)) == result(event.send("DELETE", first)) == 412
    assert event.stored_summary() == "B"
    assert result(event.send("DELETE", second)) == 200
    assert result(event.send("GET")) == 404


def test_read_with_the_run_credential_as_password_matches_a_direct_read(radicale, make_event):
    event = make_event()
    event.put("Grüße", CREATE).raise_for_status()
    proxied = event.gateway.client.get(
        f"{event.gateway.url}/dav{event.path}", auth=("team", event.run.api.token)
    )
    direct = radicale.get(event.path)
    assert proxied.content == direct.content
    assert if_match(proxied) == if_match(event.send("HEAD")) == if_match(direct)


def test_webdav_method_is_deduplicated(make_event):
    event = make_event()
    event.path = "/team/holidays/"
    assert [result(event.send("MKCALENDAR", key=key)) for key in ("a", "a", "b")] == [201, 201, 409]


def test_wrong_password_does_not_use_up_the_key(make_event):
    event = make_event(password="an-outdated-password")
    assert result(event.put("A", CREATE, "same")) == 401
    event.gateway.write_file("password", PASSWORD)
    assert result(event.put("A", CREATE, "same")) == 201
