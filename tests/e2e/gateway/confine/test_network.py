"""The command reaches ringfence, the named hosts and its own servers."""

import shutil
import socket
import uuid
from pathlib import Path

import pytest

from gateway.presets.exec_support import FILE
from gateway.real.support import TOOLS
from harness.selection import first_in_ci

from .account import CURL, DIRECT_CURL, both_users, confined, plain

NAME = "model.example.test"
PROXIED_CURL = f"{CURL} --noproxy ''"
CLIENTS = {"direct": DIRECT_CURL, "proxy": PROXIED_CURL, "tunnel": f"{PROXIED_CURL} --proxytunnel"}
# Perl is the only interpreter that `nobody` is sure to have. A leading `@` makes an address abstract.
CONNECT = "perl -MIO::Socket -e 'IO::Socket::UNIX->new(shift =~ s/^@/\\0/r) or die $!'"
# Prints its port, and serves one request in the background.
SERVER = r"""
use IO::Socket;
$is_unix = $ARGV[0] eq "unix";
$server = $is_unix
    ? IO::Socket::UNIX->new(Local => "own.sock", Listen => 1)
    : IO::Socket::INET->new(LocalAddr => "127.0.0.1", Listen => 1);
print $is_unix ? 80 : $server->sockport;
close STDOUT;
exit if fork;
alarm 60;
$client = $server->accept;
1 while <$client> =~ /\S/;
unlink "own.sock";
print $client "HTTP/1.0 200 OK\r\n\r\nown";
"""


@pytest.fixture
def resolving(account):
    """The account, on a machine that resolves NAME to loopback."""
    library = next((TOOLS / "openssh").glob("usr/lib/*/libnss_wrapper.so"), None)
    account.write("hosts", f"127.0.0.1 {NAME}\n")
    preload = shutil.copy(library, account.directory) if library else "libnss_wrapper.so"
    return account.with_env(LD_PRELOAD=preload, NSS_WRAPPER_HOSTS=account.directory / "hosts")


@pytest.fixture
def listen(cleanup):
    def start(address):
        server = cleanup.enter_context(socket.socket(socket.AF_UNIX))
        server.bind(address.replace("@", "\0"))
        server.listen()
        if not address.startswith("@"):
            Path(address).chmod(0o777)
        return address

    return start


def all_clients(url, separator):
    return f" {separator} ".join(f"{client} {url}" for client in CLIENTS.values())


@pytest.mark.matrix_except("root")
@both_users
def test_a_port_is_reachable_only_if_it_is_named(account, other):
    account.blocked(all_clients(other.url, "||"), "--host 127.0.0.1")
    assert other.connection_count == 0
    script = all_clients(other.url, "&&")
    for line in (plain(script), confined(script, f"--host 127.0.0.1:{other.port}")):
        assert account.run(line) == 3 * "other"


@pytest.mark.parametrize("host", first_in_ci("127.0.0.1", "localhost", NAME))
def test_the_port_of_an_upstream_is_unreachable_even_if_it_is_named(resolving, cluster, host):
    address, connections = f"{host}:{cluster.upstream.port}", cluster.upstream.connection_count
    resolving.blocked(all_clients(address, "||"))
    assert "address of an upstream" in resolving.blocked(all_clients(address, "||"), f"--host {address}")
    assert cluster.upstream.connection_count == connections
    resolving.run(plain(all_clients(address, "&&")))


@pytest.mark.matrix_except("ordinary")
@both_users
def test_a_unix_socket_is_reachable_only_if_it_is_named(account, listen):
    account.run("mkdir ~/run")
    paths = [listen(f"{account.home}/{name}") for name in ("a.sock", "run/a.sock", "project/a.sock")]
    probes = [f"{CONNECT} {address}" for address in (*paths, listen(f"@{uuid.uuid4()}"))]
    account.run(plain(" && ".join(probes)))
    account.blocked(" || ".join(probes), "--read ~/run")
    account.run(confined(probes[0], f"--write {paths[0]}"))


def test_a_socket_that_was_bound_by_a_relative_path_is_unreachable(account, listen, monkeypatch):
    account.run("mkdir run")
    with monkeypatch.context() as patch:
        patch.chdir(account.directory / "run")
        listen("a.sock")
    account.only_unconfined(f"{CONNECT} run/a.sock")


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_a_refusal_is_printed_once_with_its_option(resolving, client):
    errors = resolving.blocked(" || ".join(3 * [f"{CLIENTS[client]} {NAME}"]))
    printed = [line for line in errors.splitlines() if line.startswith("ringfence:")]
    assert printed == [f"ringfence: refused a connection to {NAME}; to permit it, add --host {NAME}"]


@pytest.mark.matrix
def test_the_options_in_the_refusals_permit_a_name_with_a_local_address(resolving, other):
    address, options = f"{NAME}:{other.port}", ""
    for option in (f"--host {address}", f"--host 127.0.0.1:{other.port}"):
        assert resolving.blocked(all_clients(address, "||"), options).count(f"add {option}\n") == 1
        options += f" {option}"
    assert other.connection_count == 0
    assert resolving.run(confined(all_clients(address, "&&"), options)) == 3 * "other"


def test_a_client_that_ignores_the_proxy_reaches_the_gateway(account, cluster):
    account.run(confined(f"{DIRECT_CURL} -X PUT {FILE}"))
    assert "authorization" in cluster.upstream.writes[0].headers


@pytest.mark.matrix
def test_the_command_reaches_its_own_servers(account):
    account.write("server.pl", SERVER)
    script = f"""
        {CURL} localhost:$(perl server.pl)
        {CURL} --unix-socket own.sock localhost:$(perl server.pl unix)
        {all_clients("127.0.0.1:$(perl server.pl)", "&&")}"""
    for wrap in (plain, confined):
        finished = account.attempt(wrap(script))
        assert finished.stdout == 5 * "own" and "refused" not in finished.stderr, finished.stderr
