"""The locks and properties of the WebDAV recipe, and the litmus suite, against WsgiDAV."""

import re
from contextlib import closing

import httpx
import pytest

from approvals.rules.tenant import Run
from harness.api import HTTP

from ..faults.injector import forward_to
from .support import TOOLS, program, recipe, result, run_client
from .wsgidav import PASSWORD, USER, WsgiDav

LOCK = '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
COLOUR = '<colour xmlns="urn:test">red</colour>'
PROPERTY = f'<propertyupdate xmlns="DAV:"><set><prop>{COLOUR}</prop></set></propertyupdate>'


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with closing(WsgiDav(tmp_path_factory.mktemp("wsgidav"))) as server:
        yield server.wait_ready()


@pytest.fixture
def origin(server, make_gateway):
    return make_gateway(recipe("webdav", server.url), {"webdav.password": PASSWORD}).upstream_url("dav")


@pytest.fixture
def file(server, tenant):
    (server.root / tenant.name).write_text("start")
    return server.root / tenant.name


@pytest.fixture
def new_run(origin, tenant, file):
    """Return a function with which a new run sends requests for `file`."""

    def make(**fields):
        credential = Run(tenant, **fields).api.headers
        return lambda method, body="", headers=None: HTTP.request(
            method, f"{origin}/{file.name}", content=body, headers={**credential, **(headers or {})}
        )

    return make


@pytest.fixture
def authorized(origin, tenant, upstream):
    """The URL of a relay that adds a run's credential, which is too long for a password of litmus."""
    credential = Run(tenant).api.headers

    def forward(request):
        request.headers.update(credential)
        return forward_to(gateway, request)

    with httpx.Client(base_url=origin, trust_env=False, timeout=60) as gateway:
        upstream.default = forward
        yield upstream.url


@pytest.mark.matrix
@pytest.mark.parametrize("suite", ["basic", "copymove", "props", "locks", "http"])
def test_litmus_passes_what_it_passes_directly(server, authorized, tmp_path, suite):
    unpacked = TOOLS / "debian/usr"
    paths = {"TESTROOT": unpacked / "libexec/litmus", "HTDOCS": unpacked / "share/litmus/htdocs"}
    env = {name: str(path) for name, path in paths.items() if path.exists()}

    def litmus(name, url, *account):
        (server.root / name).mkdir()
        command = [program("litmus", "litmus"), f"{url}/{name}/", *account]
        output = run_client(tmp_path / name, *command, TESTS=suite, **env).stdout
        return set(re.findall(r"(?m)(\d+\. \w+)\.* pass$", output)), output

    expected, output = litmus(f"direct-{suite}", server.url, USER, PASSWORD)
    assert len(expected) > 3, output
    passed, output = litmus(f"fenced-{suite}", authorized)
    assert passed >= expected, output


def test_a_lock_keeps_another_run_out_until_it_is_released(new_run, origin, file):
    holder, other = new_run(), new_run()
    token = holder("LOCK", LOCK).headers["lock-token"]
    assert [result(other(*each)) for each in (("LOCK", LOCK), ("PUT", "other"), ("DELETE",))] == [423] * 3
    assert result(holder("LOCK", headers={"If": f"({token})", "Timeout": "Second-600"})) == 200
    assert result(holder("PUT", "holder", {"If": f"<{origin}/{file.name}> ({token})"})) == 204
    assert result(holder("UNLOCK", headers={"Lock-Token": token})) == 204
    assert other("GET").text == "holder"
    assert result(other("PUT", "other")) == 204


@pytest.mark.parametrize("limits", [{"allow": ["dav/elsewhere/**"]}, {"authority": "propose"}], ids=str)
def test_a_run_that_may_not_write_a_file_cannot_lock_it_or_set_its_properties(new_run, limits):
    limited = new_run(**limits)
    assert [limited(*each).status_code for each in (("LOCK", LOCK), ("PROPPATCH", PROPERTY))] == [403] * 2
    assert result(new_run()("LOCK", LOCK)) == 200


def lock_and_unlock(send):
    token = send("LOCK", LOCK).headers["lock-token"]
    assert result(send("UNLOCK", headers={"Lock-Token": token})) == 204


def set_a_property(send):
    assert result(send("PROPPATCH", PROPERTY)) == 207
    assert ">red<" in send("PROPFIND", headers={"Depth": "0"}).text


@pytest.mark.matrix_except("set_a_property")
@pytest.mark.parametrize("step", [lock_and_unlock, set_a_property])
def test_locks_and_properties_neither_change_nor_read_the_content(new_run, file, step):
    first, second = new_run(), new_run()
    assert first("GET").text == second("GET").text == "start"
    step(second)
    assert result(first("PUT", "first")) == 204
    step(second)
    assert result(second("PUT", "second")) == "stale_version"
    assert file.read_text() == "first"
