"""The WebDAV recipe under faults, with rclone and curl against WsgiDAV."""

import os
from contextlib import closing

import pytest

from ..collisions.parties import Parties
from ..presets.exec_support import CURL, output
from ..real.support import program, recipe, run_client
from ..real.wsgidav import PASSWORD, USER, WsgiDav
from .comparison import compare, observe
from .injector import NETWORK_FAULTS, error, matching

SITE = "https://dav.ringfence.test"
FAULTS = NETWORK_FAULTS | {
    **{str(status): error(status) for status in (423, 429, 503, 507)},
    "502-after-landing": error(502, lands=True),
}
# Each command starts in a directory with the file `a`, and leaves these names in it.
COMMANDS = {
    "PUT": ("copyto local dav:b", ["a", "b"]),
    "MKCOL": ("mkdir dav:b", ["a", "b"]),
    "DELETE": ("deletefile dav:a", []),
    "COPY": ("copyto dav:a dav:b", ["a", "b"]),
    "MOVE": ("moveto dav:a dav:b", ["b"]),
}
CASES = [f"{method} {fault}" for method in COMMANDS for fault in FAULTS]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with closing(WsgiDav(tmp_path_factory.mktemp("wsgidav"))) as server:
        yield server.wait_ready()


@pytest.fixture(scope="module")
def obscured_password(tmp_path_factory):
    home = tmp_path_factory.mktemp("rclone")
    return run_client(home, program("rclone", "webdav"), "obscure", PASSWORD).stdout.strip()


@pytest.fixture
def injector(server, make_injector):
    return make_injector(server.url, stall_s=2)


@pytest.fixture
def parties(request, injector, obscured_password):
    config = recipe("webdav", injector.url).replace("settle_ms = 30000", "settle_ms = 1000")
    settings = {"RCLONE_CONFIG": os.devnull, "RCLONE_CONFIG_DAV_TYPE": "webdav"}
    account = {"RCLONE_WEBDAV_USER": USER, "RCLONE_WEBDAV_PASS": obscured_password}
    return Parties(request, config, {"webdav.password": PASSWORD}, settings | account, settings)


@pytest.mark.matrix
@pytest.mark.parametrize("case", CASES)
def test_rclone_does_no_worse_under_exec(server, injector, parties, tenant, case):
    method, name = case.split()
    (line, expected), fault = COMMANDS[method], FAULTS[name]
    options = ["--timeout=1s"] if fault.stalls else []

    def run(side, start, origin):
        directory = server.root / f"{tenant.name}-{side}"
        directory.mkdir()
        for file in (directory / "a", parties.home(side) / "local"):
            file.write_text("content")
        injection = injector.inject(fault, matching(method, r"/[ab]/?$"))
        process = start(["rclone", f"--webdav-url={origin}/{directory.name}", *options, *line.split()])
        return observe(process, injection, lambda: sorted(it.name for it in directory.iterdir()) == expected)

    compare(run("direct", parties.direct("direct"), injector.url), run("exec", parties.fenced("exec"), SITE))


@pytest.mark.matrix
def test_a_lock_whose_response_is_lost_is_not_requested_again(injector, parties, tenant):
    shared = '<lockinfo xmlns="DAV:"><lockscope><shared/></lockscope><locktype><write/></locktype></lockinfo>'

    def run(start, url):
        injector.reset()
        injection = injector.inject(FAULTS["lost-response"])
        process = start([*CURL, "--fail", "--user", account, "--request", "LOCK", "--data", shared, url])
        return observe(process, injection, lambda: len(injector.accepted()))

    account, fenced = f"{USER}:{PASSWORD}", parties.fenced("exec")
    direct = run(parties.direct("direct"), f"{injector.url}/{tenant.name}")
    # This leaves an idle connection, on which the gateway could take the loss for an idle timeout.
    output(fenced([*CURL, "--fail", f"{SITE}/{tenant.name}"]))
    compare(direct, run(fenced, f"{SITE}/{tenant.name}"))


def test_a_fragment_in_the_target_never_deletes_the_directory(server, injector, parties, tenant):
    directory, start = server.root / tenant.name, parties.fenced("exec")
    directory.mkdir()
    (directory / "#1").touch()

    def delete(name):
        request = ["--request", "DELETE", "--request-target", f"/{directory.name}/{name}", SITE]
        return output(start([*CURL, "--output", os.devnull, "--write-out", "%{http_code}", *request]))

    assert (delete("#1"), injector.received()) == ("400", [])
    assert (delete("%231"), list(directory.iterdir())) == ("204", [])
