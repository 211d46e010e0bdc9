"""Only the user who started `exec` can use its listeners."""

import os
import pwd
import socket
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from ..presets.exec_support import CURL, FILE, HOST, put
from .s3_upstream import FILES, s3_config

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="switching users needs root")
PLAIN_FILE = f"http://{HOST}/ops/files/a"


def as_nobody(*words):
    nobody = pwd.getpwnam("nobody")
    account = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
    env = {"PATH": os.defpath, "LC_ALL": "C"}
    return subprocess.run(words, cwd="/", env=env, capture_output=True, text=True, check=False, **account)


def proxy_of(command):
    return urlsplit(command.env["HTTPS_PROXY"])


def through(command, credential=""):
    return "--noproxy", "", "--proxy", f"http://{credential}127.0.0.1:{proxy_of(command).port}"


def test_the_same_user_needs_no_password(session, gateway, upstream):
    command = session(gateway)
    for url in (FILE, PLAIN_FILE):
        command.output(*put(url), *through(command))
    assert len(upstream.writes) == 2


def test_the_password_is_needed_if_the_system_cannot_name_the_user(session, gateway, upstream, plain):
    command, other = session(gateway, env={"RINGFENCE_TEST_PORTABLE": "1"}), session(gateway)
    proxy = proxy_of(command)
    assert proxy.hostname == "127.0.0.1" and len(proxy.password) >= 20
    wrong = ("", proxy.password[:-1], f"{proxy.password}x", proxy_of(other).password)
    for credential in ("", *(f"{proxy.username}:{password}@" for password in wrong)):
        for url in (FILE, PLAIN_FILE, plain.url, f"https://127.0.0.1:{plain.port}"):
            result = command.run(*put(url), *through(command, credential))
            assert result.returncode != 0 and "407" in result.stderr, (credential, url, result.stderr)
    assert (
        command.curl("--header", f"Host: {HOST}", f"http://127.0.0.1:{proxy.port}/ops/files/a").status == 407
    )
    assert (upstream.requests, plain.connection_count) == ([], 0)
    assert command.put().status == 200


@pytest.mark.matrix
def test_the_password_of_another_exec_is_rejected(session, gateway, upstream):
    """A process that has outlived its `exec` must not write as the next run that gets the port."""
    command, other = session(gateway), proxy_of(session(gateway))
    assert "407" in command.run(*put(), *through(command, f"{other.username}:{other.password}@")).stderr
    assert upstream.requests == []


@needs_root
def test_another_user_cannot_use_the_proxy(session, gateway, upstream, plain):
    command = session(gateway)
    for url in (FILE, PLAIN_FILE, plain.url):
        assert "407" in as_nobody(*put(url), *through(command)).stderr
    assert (upstream.requests, plain.connection_count) == ([], 0)
    # A child of the command may change its user, and still has the password.
    assert as_nobody(*put(PLAIN_FILE), "--proxy", command.env["HTTPS_PROXY"]).returncode == 0


@pytest.mark.matrix
@needs_root
def test_another_user_is_not_mistaken_for_a_connection_from_the_same_port(session, gateway, upstream):
    command = session(gateway)
    for _ in range(8):
        with socket.create_connection(("127.0.0.1", proxy_of(command).port)) as own:
            source = ("--interface", "127.0.0.2", "--local-port", str(own.getsockname()[1]))
            assert "407" in as_nobody(*put(PLAIN_FILE), *through(command), *source).stderr
    assert upstream.requests == []


@pytest.mark.matrix
@needs_root
def test_another_user_is_not_mistaken_for_root_after_closing_the_connection(session, gateway, plain):
    """Linux lists a closed socket with the user ID 0."""
    command = session(gateway)
    request = rf"CONNECT 127.0.0.1:{plain.port} HTTP/1.1\r\n\r\n"
    script = f"for _ in {{1..20}}; do printf '{request}' >/dev/tcp/127.0.0.1/{proxy_of(command).port}; done"
    assert as_nobody("bash", "-c", script).returncode == 0
    command.output(*put(plain.url), *through(command))
    assert plain.connection_count == 1


@needs_root
def test_another_user_cannot_use_the_s3_endpoint(session, make_gateway, upstream):
    command = session(make_gateway(s3_config(upstream.url), FILES))
    endpoint = command.env["AWS_ENDPOINT_URL_S3"]
    assert urlsplit(endpoint).hostname == "127.0.0.1"
    read = (*CURL, "--fail", "--insecure", "--noproxy", "*", f"{endpoint}/bucket/a")
    assert as_nobody(*read).returncode != 0 and upstream.requests == []
    command.output(*read)
    assert len(upstream.requests) == 1


@needs_root
def test_another_user_can_neither_read_the_password_nor_use_the_socket(session, gateway, upstream):
    command = session(gateway)
    password, directory = proxy_of(command).password, Path(command.env["SSL_CERT_FILE"]).parent
    assert as_nobody("ls", "-d", directory).returncode == 0
    processes = [command.pid]
    while processes[-1] != command.process.pid:
        processes.append(int(Path(f"/proc/{processes[-1]}/stat").read_text().rpartition(")")[2].split()[1]))
    files = [file for file in directory.rglob("*") if file.is_file()]
    files += [Path(f"/proc/{pid}/environ") for pid in processes]
    errors = as_nobody("cat", *files).stderr
    assert errors.count("Permission denied") == len(files), errors
    arguments = as_nobody("cat", *(f"/proc/{pid}/cmdline" for pid in processes)).stdout
    assert "exec" in arguments
    assert password not in arguments and command.env["RINGFENCE_TOKEN"] not in arguments
    # Java prints this variable, so it ends up in logs.
    assert password not in command.env["JAVA_TOOL_OPTIONS"]
    sockets = [file for file in directory.rglob("*") if file.is_socket()]
    assert sockets
    for file in sockets:
        with socket.socket(socket.AF_UNIX) as own:
            own.connect(str(file))
        assert as_nobody(*put(PLAIN_FILE), "--unix-socket", file).returncode == 7
    assert upstream.requests == []
