"""curl: the same commands give the same results directly and through a gateway in transparent mode."""

import gzip
import hashlib
import random
import re
import threading
from contextlib import closing

import pytest

from approvals.rules.tenant import Run
from harness import wait_until
from harness.gateway import MockUpstream, Reply

from .support import program, run_client

pytestmark = pytest.mark.matrix

CONFIG = """
    listen = "127.0.0.1:0"

    [upstreams.store]
    mode = "transparent"
    url = "%s"
    listen = "127.0.0.1:0"
    settle_ms = 200
    routes = [
      { method = "GET", path = "/{*path}", resource = "store/{path}" },
      { method = "PUT", path = "/{*path}", resource = "store/{path}", action = "put", repeatable = true },
      { method = "DELETE", path = "/{*path}", resource = "store/{path}", action = "delete" },
      { method = "POST", path = "/{*path}", resource = "store/{path}", action = "create", creates = true },
    ]
"""
TEXT = b"0123456789" * 100
LARGE = random.Random(0).randbytes(3 << 20)
SHOWN_HEADERS = ("etag", "content-type", "content-range", "content-encoding")
SUMMARY = " ".join(["\n%{http_code} %{num_redirects}", *(f"%header{{{name}}}" for name in SHOWN_HEADERS)])


def etag(body):
    return f'"{hashlib.sha256(body).hexdigest()[:16]}"'


class Store:
    """An object store with ranges, conditions, compression and redirects, and a curl for it."""

    def __init__(self, home, mock):
        self.home, self.mock, self.url, self.token = home, mock, mock.url, "unused"
        self.objects = {"/text": ("text/plain", TEXT)}
        self.steps = []
        mock.default = self.respond
        home.mkdir()
        (home / "text").write_bytes(TEXT)
        (home / "large").write_bytes(LARGE)

    def command(self, path, *args):
        options = ["--disable", "--noproxy", "*", "--oauth2-bearer", self.token]
        return [program("curl", "curl"), *options, *args, self.url + path]

    def curl(self, path, *args):
        """Record the outcome of a command, and return its last HTTP status."""
        finished = run_client(self.home, *self.command(path, "--silent", "--write-out", SUMMARY, *args))
        self.steps.append((args, finished.returncode, finished.stdout, finished.stderr, dict(self.objects)))
        return int(finished.stdout.splitlines()[-1].split()[0])

    def respond(self, request):
        path, headers = request.path, request.headers
        if match := re.fullmatch(r"/redirect/(\d+)(/.*)", path):
            return Reply(int(match[1]), headers={"Location": f"http://{headers['host']}{match[2]}"})
        tag = etag(self.objects[path][1]) if path in self.objects else None
        if headers.get("if-match", tag) != tag:
            return Reply(412, b"changed")
        if tag and headers.get("if-none-match") in (tag, "*"):
            return Reply(304 if request.method == "GET" else 412, headers={"ETag": tag})
        if request.method in ("PUT", "POST"):
            return self._store(request)
        if not tag:
            return Reply(404, b"missing")
        if request.method == "DELETE":
            del self.objects[path]
            return Reply(204)
        return self._read(request, tag)

    def _store(self, request):
        path, kind, body = request.path, request.headers.get("content-type", "text/plain"), request.body
        if boundary := kind.partition("boundary=")[2]:
            kind, body = kind.replace(boundary, "boundary"), body.replace(boundary.encode(), b"boundary")
        if request.method == "POST":
            path = f"{path}/{len(self.objects)}"
        self.objects[path] = kind, body
        status = 303 if path.startswith("/see-other") else 201
        return Reply(status, {"path": path}, {"Location": path, "ETag": etag(body)})

    def _read(self, request, tag):
        kind, body = self.objects[request.path]
        headers = {"Content-Type": kind, "ETag": tag}
        wanted = re.fullmatch(r"bytes=(\d*)-(\d*)", request.headers.get("range", ""))
        if wanted and request.headers.get("if-range", tag) == tag:
            first = int(wanted[1]) if wanted[1] else len(body) - int(wanted[2])
            last = int(wanted[2]) if wanted[1] and wanted[2] else len(body) - 1
            if first >= len(body):
                return Reply(416, headers={"Content-Range": f"bytes */{len(body)}"})
            headers["Content-Range"] = f"bytes {first}-{last}/{len(body)}"
            return Reply(206, body[first : last + 1], headers)
        if "gzip" in request.headers.get("accept-encoding", ""):
            return Reply(200, gzip.compress(body), headers | {"Content-Encoding": "gzip"})
        return Reply(200, body, headers)


def forms(store):
    assert store.curl("/forms", "-d", "b=2&a=1&a=%7e+x", "--data-urlencode", "c=é &") == 201
    # Two equal requests are two objects if the client got the first response.
    assert [store.curl("/forms", "-d", "same=1") for _ in range(2)] == [201, 201]
    assert store.curl("/forms", "--json", '{"b": 1.0,  "a": 1, "a": 2}') == 201
    assert store.curl("/forms?z=%2f&a&z=+", "-d", "") == 201
    assert store.curl("/forms", "-F", "title=x", "-F", "file=@text;type=text/csv") == 201
    assert store.curl("/forms", "-F", "file=@large") == 201
    assert len(store.objects) == 8


def ranges(store):
    assert [store.curl("/text", "-r", each) for each in ("0-4", "995-", "-3", "2000-")] == [206] * 3 + [416]
    assert store.curl("/text", "-r", "5-9", "-H", f"If-Range: {etag(TEXT)}") == 206
    assert store.curl("/text", "-r", "5-9", "-H", 'If-Range: "other"') == 200
    (store.home / "part").write_bytes(TEXT[:123])
    assert store.curl("/text", "--continue-at", "-", "-o", "part") == 206
    assert (store.home / "part").read_bytes() == TEXT


def conditions(store):
    # After two reads, the gateway itself would reject the second write.
    replace = ("-X", "PUT", "-d", "new", "-H", f"If-Match: {etag(TEXT)}")
    assert [store.curl("/text", *replace) for _ in range(2)] == [201, 412]
    assert store.curl("/text", "--etag-save", "etag") == 200
    assert store.curl("/text", "--etag-compare", "etag") == 304
    assert store.curl("/text", "--head", "-o", "headers") == 200
    assert [store.curl("/new", "-T", "text", "-H", "If-None-Match: *") for _ in range(2)] == [201, 412]
    assert [store.curl("/new", "-X", "DELETE") for _ in range(2)] == [204, 404]


def compression(store):
    assert store.curl("/text", "--compressed") == 200
    assert store.curl("/text", "-H", "Accept-Encoding: gzip", "-o", "packed") == 200
    assert gzip.decompress((store.home / "packed").read_bytes()) == TEXT


def redirects(store):
    assert store.curl("/redirect/302/text") == 302
    assert store.curl("/redirect/301/redirect/302/text", "-L") == 200
    assert store.curl("/redirect/307/forms", "-L", "-d", "a=1") == 201
    assert store.curl("/redirect/308/moved", "-L", "-T", "text") == 201
    assert store.curl("/see-other", "-L", "-d", "a=1") == 200


def uploads(store):
    # The mock sends 100 Continue. If the gateway did not, curl would wait for longer than it may run.
    expect = ("-H", "Expect: 100-continue", "--expect100-timeout", "60", "--max-time", "30")
    for name, content in (("text", TEXT), ("large", LARGE)):
        assert store.curl("/a%20b/", "-T", name, *expect) == 201
        assert store.curl(f"/a%20b/{name}", "-o", "copy") == 200
        assert (store.home / "copy").read_bytes() == content


def retries_after_503(store):
    store.mock.script(Reply(503))
    assert store.curl("/text", "--retry", "3") == 200
    # After a read of the object, the gateway's own comparison would get this response.
    store.mock.script(Reply(503))
    assert store.curl("/unread", "--retry", "3", "-X", "PUT", "-d", "new") == 201


def retries_after_an_outage(store):
    """The outage outlasts the gateway's own resends."""
    store.mock.script(*[Reply(503)] * 4)
    assert store.curl("/new", "--retry", "5", "--retry-delay", "1", "-T", "text") == 201
    store.mock.script(Reply(429))
    assert store.curl("/forms", "--retry", "3", "-d", "a=1") == 201


def retries_after_timeouts(store):
    for args, status in (((), 200), (("-X", "PUT", "-d", "new"), 201)):
        # The first request is dropped one second after curl has given it up.
        timer = threading.Timer(3, store.mock.hold(None).set)
        timer.start()
        assert store.curl("/text", "--retry", "5", "--max-time", "2", *args) == status
        timer.join()


@pytest.fixture
def direct(tmp_path):
    with closing(MockUpstream()) as mock:
        yield Store(tmp_path / "direct", mock)


@pytest.fixture
def proxied(tmp_path, upstream, make_gateway, tenant):
    store = Store(tmp_path / "proxied", upstream)
    store.url, store.token = make_gateway(CONFIG % upstream.url).upstream_url("store"), Run(tenant).api.token
    return store


@pytest.mark.parametrize(
    "script",
    [
        forms,
        retries_after_503,
        ranges,
        conditions,
        compression,
        redirects,
        uploads,
        retries_after_an_outage,
        retries_after_timeouts,
    ],
)
def test_output_and_objects_are_the_same_through_the_gateway(script, direct, proxied):
    script(direct)
    script(proxied)
    for actual, expected in zip(proxied.steps, direct.steps, strict=True):
        assert actual == expected


@pytest.mark.parametrize("side", ["direct", "proxied"])
def test_retries_of_a_slow_create_make_one_object_only_through_the_gateway(side, request, spawn):
    store, finished = request.getfixturevalue(side), threading.Event()

    def respond_late(received):
        reply = store.respond(received)
        return Reply(reply.status, reply.body, reply.headers, after=finished)

    store.mock.default = respond_late
    retry = ("--retry", "9", "--retry-delay", "1", "--max-time", "1", "--no-progress-meter", "--fail")
    curl = spawn(*store.command("/tickets", *retry, "-F", "title=Disk full"))
    wait_until("curl has timed out twice", lambda: curl.stderr.count("curl: (28)") >= 2)
    finished.set()
    assert curl.wait() == 0, curl.stderr
    created = len(store.objects) - 1
    assert created == 1 if side == "proxied" else created >= 3
    assert curl.stdout == f'{{"path": "/tickets/{created}"}}'
