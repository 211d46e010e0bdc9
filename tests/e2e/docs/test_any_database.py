"""`examples/go` behind the gateway has the guarantees and the limits that its guide states."""

import itertools
import os
import shlex
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from gateway.faults.injector import LOST_REQUEST, LOST_RESPONSE, Injector
from harness import REPOSITORY, Cluster, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import Gateway

from .mariadb import MariaDb
from .pages import blocks

pytestmark = pytest.mark.long

PAGE = "guides/any-database.md"
EXAMPLE = REPOSITORY / "examples/go"
# Go takes the driver from Debian's package, and downloads nothing.
OFFLINE_GO = {
    "GOPATH": str(REPOSITORY / "target/tools/go/usr/share/gocode"),
    "GOCACHE": str(REPOSITORY / "target/go-cache"),
    "GO111MODULE": "off",
    "GOPROXY": "off",
    "GOTOOLCHAIN": "local",
    "CGO_ENABLED": "0",
}


class Site:
    """The service as the guide starts it, and a gateway that reaches it through a fault injector."""

    def __init__(self, home, binaries, cleanup):
        self.db, self.ids, self._cleanup = MariaDb(home, cleanup), itertools.count(2), cleanup
        self._directory = shutil.copytree(EXAMPLE, home / "example")
        path = f"{binaries.ringfence.parent}:{os.environ['PATH']}"
        self._env = OFFLINE_GO | {"HOME": str(home), "PATH": path, "no_proxy": "*"}
        self._addresses = {f"127.0.0.1:{port}": f"127.0.0.1:{reserve_port()}" for port in (7300, 8080)}
        self._addresses["/run/mysqld/mysqld.sock"] = str(self.db.socket)

        config = (EXAMPLE / "gateway.toml").read_text()
        (self._directory / "gateway.toml").write_text(self._relocate(config))
        self.url = self.serve("service", blocks(PAGE, "sh")[0]).stdout.split()[-1]

        self.relay = cleanup.enter_context(closing(Injector(self.url)))
        self.cluster = cleanup.enter_context(closing(Cluster(home / "cluster", binaries, 1))).start()
        config = config.replace(":7300", ":0").replace("http://127.0.0.1:8080", self.relay.url)
        files = {"notes.token": (self._directory / "notes.token").read_text()}
        self.gateway = Gateway(home / "gateway", self.cluster, config, files)
        cleanup.callback(self.gateway.kill)
        self.gateway.start()

    def shell(self, name, script):
        script = f'mariadb() {{ command {shlex.join(self.db.client)} "$@"; }}\n{self._relocate(script)}'
        command = ["bash", "-euo", "pipefail", "-c", script]
        process = Process(command, self._directory / name, self._env, cwd=self._directory)
        self._cleanup.callback(process.kill)
        return process

    def serve(self, name, script):
        process = self.shell(name, script)
        wait_until(f"{name} listens", lambda: "listening" in process.stdout or not process.running, 600)
        assert process.running, process.stderr
        return process

    def _relocate(self, text):
        for shown, real in self._addresses.items():
            text = text.replace(shown, real)
        return text


class Note:
    def __init__(self, site):
        self._site, self.id = site, next(site.ids)
        self.resource = f"notes/{self.id}"
        self.create = f"INSERT INTO notes.notes (id, body) VALUES ({self.id}, 'first');"
        self.edit = f"UPDATE notes.notes SET body = 'edited' WHERE id = {self.id};"
        self.recreate = f"DELETE FROM notes.notes WHERE id = {self.id}; {self.create}"
        site.db.sql(self.create)

    @property
    def text(self):
        return self._site.db.sql(f"SELECT body FROM notes.notes WHERE id = {self.id}")

    def read(self, run):
        return self._send(run, "GET").raise_for_status().headers["etag"]

    def append(self, run, text):
        return self._send(run, "POST", f" {text}".encode())

    def replace(self, run, etag):
        return self._send(run, "PUT", b"replaced", {"If-Match": etag} if etag else {})

    def _send(self, run, method, body=None, headers=None):
        return self._site.gateway.request(run, method, f"/{self.resource}", body, None, headers)


@pytest.fixture(scope="module")
def site(tmp_path_factory, binaries):
    assert shutil.which("go") and shutil.which("mariadbd"), "run `scripts/setup go mariadb`"
    with ExitStack() as cleanup:
        yield Site(tmp_path_factory.mktemp("go"), binaries, cleanup)


@pytest.fixture
def note(site):
    site.relay.reset()
    return Note(site)


@pytest.fixture
def alice(site):
    return site.cluster.run()


@pytest.fixture
def bob(site):
    return site.cluster.run()


@pytest.fixture
def delayed(site, note, alice):
    """A request of Alice that is still in the network after the gateway has given up."""
    site.relay.inject(LOST_REQUEST, times=100)
    assert note.append(alice, "alice").headers["ringfence-state"] == "unknown"
    request = site.relay.received()[-1]
    site.relay.reset()
    return request


def test_the_guide_prints_what_it_shows(site, cleanup):
    assert all(block in (EXAMPLE / "schema.sql").read_text() for block in blocks(PAGE, "sql"))
    _, up, commands = blocks(PAGE, "sh")
    cleanup.callback(site.serve("up", f"exec {up.strip()} --port 0").stop)
    shell = site.shell("commands", commands)
    assert (shell.wait(), [shell.stdout]) == (0, blocks(PAGE, "text")), shell.stderr


def test_the_source_is_formatted(site):
    shell = site.shell("gofmt", "gofmt -l *.go")
    assert (shell.wait(), shell.stdout) == (0, ""), shell.stderr


def test_a_lost_response_is_recovered_without_a_second_effect(site, note, alice):
    site.relay.inject(LOST_RESPONSE)
    response = note.append(alice, "alice")
    assert (response.status_code, response.headers["etag"]) == (204, note.read(alice))
    assert (len(site.relay.landed()), note.text) == (2, "first alice")


def test_a_lost_response_is_recovered_after_a_persons_edit(site, note, alice):
    site.relay.inject(LOST_RESPONSE, meanwhile=lambda: site.db.sql(note.edit))
    response = note.replace(alice, note.read(alice))
    assert (response.status_code, note.text) == (204, "edited")
    assert note.replace(alice, response.headers["etag"]).status_code == 412


def test_simultaneous_copies_take_effect_once(site, note, delayed):
    with ThreadPoolExecutor(8) as pool:
        replies = list(pool.map(site.relay.forward, [delayed] * 8))
    assert ({reply.status for reply in replies}, note.text) == ({204}, "first alice")


def test_a_late_write_is_rejected_after_the_next_holders_write(site, note, delayed, bob):
    assert note.append(bob, "bob").status_code == 204
    assert (site.relay.forward(delayed).status, note.text) == (409, "first bob")


def test_a_late_write_takes_effect_if_the_next_holder_has_only_read(site, note, delayed, bob):
    bob.acquire(note.resource, wait_ms=20_000)
    etag = note.read(bob)
    assert (site.relay.forward(delayed).status, note.text) == (204, "first alice")
    assert note.replace(bob, etag).status_code == 412


@pytest.mark.parametrize("change", ["edit", "recreate"])
def test_a_persons_change_is_not_overwritten(site, note, alice, change):
    alice.acquire(note.resource)
    etag = note.read(alice)
    site.db.sql(getattr(note, change))
    assert [note.replace(alice, each).status_code for each in (etag, None)] == [412, 428]
    assert note.text != "replaced"
    for _ in range(2):
        assert note.replace(alice, note.read(alice)).status_code == 204


def test_a_write_waits_for_a_persons_open_transaction(site, note, alice):
    etag, pipes = note.read(alice), {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with ThreadPoolExecutor(1) as pool, subprocess.Popen([*site.db.client, "-nN"], **pipes) as person:
        print(f"BEGIN; {note.edit} SELECT 'locked';", file=person.stdin, flush=True)
        assert person.stdout.readline() == "locked\n"
        write = pool.submit(note.replace, alice, etag)
        waits = "SHOW STATUS LIKE 'Innodb_row_lock_current_waits'"
        wait_until("the write waits for the lock", lambda: site.db.sql(waits).endswith("\t1"))
        person.communicate("COMMIT;\n")
    assert (write.result().status_code, note.text) == (412, "edited")


def test_a_lost_rejection_stays_unknown(site, note, alice):
    site.relay.inject(LOST_RESPONSE)
    assert note.replace(alice, '"0"').headers["ringfence-state"] == "unknown"
    assert note.text == "first"


def test_the_older_of_two_optimistic_leases_is_rejected(note, alice, bob):
    for run in (alice, bob):
        run.acquire(note.resource, "optimistic")
    assert note.replace(bob, note.read(bob)).status_code == 204
    assert "a newer lease" in note.replace(alice, note.read(alice)).text


def test_the_headers_count_only_with_the_gateways_token(site, note, alice):
    headers = alice.headers | {"Ringfence-Operation": "op_1", "Ringfence-Fence": "1"}
    assert HTTP.post(f"{site.url}/{note.id}", headers=headers, content="direct").status_code == 401
