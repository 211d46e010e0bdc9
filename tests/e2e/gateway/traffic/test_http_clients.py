"""HTTP clients that ignore the usual proxy or CA variables write through the gateway."""

import json
import subprocess

import pytest

from harness.selection import in_ci

from ..presets.exec_support import FILE, HOST, operations
from ..real.support import program
from .clients import CLIENTS, GATEWAYS, OWN, PYTHON_CLIENTS, QUICK_JVM, credentials

PORTABLE = {"RINGFENCE_TEST_PORTABLE": "1"}


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_only_requests_for_the_upstream_go_to_the_gateway(
    session, gateway, upstream, plain, tenant, put_with, client
):
    printed = session(gateway).output(*put_with(client), FILE, f"http://{HOST}/ops/files/b", plain.url)
    assert printed == "".join(json.dumps({"number": number}) for number in (1, 2, 1))
    assert (credentials(upstream), credentials(plain)) == ([GATEWAYS] * 2, [OWN])
    assert [request.body for request in upstream.requests] == [b"hello"] * 2
    assert [operation["state"] for operation in operations(tenant)] == ["succeeded"] * 2


@pytest.mark.matrix
@pytest.mark.parametrize("gateway", ["loopback"], indirect=True)
@pytest.mark.parametrize("client", CLIENTS)
def test_an_upstream_on_loopback_is_told_apart_by_its_port(
    session, gateway, upstream, plain, put_with, client
):
    urls = (f"{scheme}://127.0.0.1:{upstream.port}/ops/files/{scheme}" for scheme in ("http", "https"))
    session(gateway).output(*put_with(client), *urls, plain.url)
    assert (credentials(upstream), credentials(plain)) == ([GATEWAYS] * 2, [OWN])


@pytest.mark.parametrize("client", in_ci(CLIENTS, "aiohttp", "http.client"))
def test_a_write_outside_the_allow_list_is_rejected(session, gateway, upstream, put_with, client):
    command = session(gateway, "--allow", "ops/files/other")
    command.run(*put_with(client), FILE)
    assert "outside_allowance" in command.process.stderr and upstream.requests == []


@pytest.mark.matrix_except("wget")
@pytest.mark.parametrize("client", in_ci(CLIENTS, "HttpURLConnection", "wget"))
def test_an_unknown_ca_is_still_rejected(session, gateway, secure, put_with, client):
    result = session(gateway).run(*put_with(client), secure.url)
    assert result.returncode != 0 and "certific" in result.stderr.lower() and secure.requests == []


@pytest.mark.matrix
def test_python_clients_need_no_check_of_the_user(session, gateway, upstream, secure, authority, put_with):
    command = session(gateway, env={**PORTABLE, "SSL_CERT_FILE": authority.file})
    for client in PYTHON_CLIENTS:
        command.output(*put_with(client), FILE, f"http://{HOST}/ops/files/b", secure.url)
    assert (credentials(upstream), credentials(secure)) == ([GATEWAYS] * 6, [OWN] * 3)


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_a_nested_exec_reaches_the_gateway(session, gateway, upstream, binaries, put_with, client):
    session(gateway, prefix=(binaries.ringfence, "exec", "--")).output(*put_with(client), FILE)
    assert credentials(upstream) == [GATEWAYS]


@pytest.mark.matrix
@pytest.mark.parametrize("name", [".wgetrc", "elsewhere"])
def test_wget_keeps_the_user_s_settings_and_ca(
    session, gateway, upstream, secure, authority, home, put_with, name
):
    (home / name).write_text(f"user_agent = own\nca-certificate = {authority.file}")
    command = session(gateway, env={} if name == ".wgetrc" else {"WGETRC": home / name})
    command.output(*put_with("wget"), FILE, secure.url)
    assert (credentials(upstream), secure.requests[0].headers["user-agent"]) == ([GATEWAYS], "own")


def trust_store(file, authority, kind="JKS"):
    """Write a store with the test's CA, and return the options that select it."""
    file.parent.mkdir(parents=True, exist_ok=True)
    keytool = [program("keytool", "clients"), *(f"-J{option}" for option in QUICK_JVM)]
    store = ["-keystore", file, "-storetype", kind, "-storepass", "own-password"]
    subprocess.run([*keytool, "-importcert", "-noprompt", "-file", authority.file, *store], check=True)
    return [f"-Djavax.net.ssl.trustStore={file}", "-Djavax.net.ssl.trustStorePassword=own-password"]


def test_java_keeps_the_user_s_options_and_trust_store(
    session, gateway, upstream, secure, authority, home, put_with
):
    options = " ".join(["-Dhttp.agent=own", *trust_store(home / "store", authority)])
    session(gateway, env={"JAVA_TOOL_OPTIONS": options}).output(
        *put_with("HttpURLConnection"), FILE, secure.url
    )
    assert credentials(upstream) == [GATEWAYS] and secure.requests[0].headers["user-agent"].startswith("own")


@pytest.mark.matrix
def test_java_keeps_a_ca_that_was_added_to_the_jdk(
    session, gateway, upstream, secure, authority, home, put_with
):
    trust_store(home / "lib/security/cacerts", authority)
    session(gateway, env={"JAVA_HOME": home}).output(*put_with("HttpURLConnection"), FILE, secure.url)
    assert (credentials(upstream), credentials(secure)) == ([GATEWAYS], [OWN])


@pytest.mark.matrix
def test_java_keeps_an_encrypted_trust_store(session, gateway, secure, authority, home, put_with):
    options = " ".join(trust_store(home / "store", authority, "PKCS12"))
    session(gateway, env={"JAVA_TOOL_OPTIONS": options}).output(*put_with("HttpURLConnection"), secure.url)
    assert credentials(secure) == [OWN]


@pytest.mark.matrix
def test_java_can_name_a_trust_store_without_its_password(
    session, gateway, secure, authority, home, put_with
):
    (java, *arguments), (store, _) = put_with("HttpURLConnection"), trust_store(home / "store", authority)
    session(gateway).output(java, store, *arguments, secure.url)
    assert credentials(secure) == [OWN]
