"""Large bodies go to disk within the limits, and a body that does not fit is never sent."""

import random

import httpx
import pytest

from harness import wait_until
from harness.api import HTTP
from harness.gateway import DROP, Reply

from ..http_support import CONFLICT, JSON, SECRET, chunked, is_replay, result
from .support import FILES, MIB, api_config, disconnect, key

TOO_LARGE = (413, "body_too_large")
LARGE = random.Random(1).randbytes(9 * MIB)
UPLOAD = LARGE[: 3 * MIB // 2]


def send_chunked(client, body):
    return client.send_raw("PUT", "/files/a", "Transfer-Encoding: chunked", body=chunked(body, b""))


def assert_no_room(response):
    assert response.is_server_error and response.headers["ringfence-error"] == "storage_full"
    assert "spool" in response.text and "nothing was sent" in response.text


def test_a_spooled_upload_arrives_whole_with_each_copy(site, client):
    site.upstream.script(DROP)
    assert result(client.put("/settings", UPLOAD)) == 200
    assert [body == UPLOAD for body in site.bodies()] == [True, True]


def test_all_of_a_spooled_upload_is_in_the_fingerprint(site, client):
    headers = key(site.space)
    assert result(client.put("/files/a", UPLOAD + b"1", headers)) == 200
    assert is_replay(client.put("/files/a", UPLOAD + b"1", headers))
    assert result(client.put("/files/a", UPLOAD + b"2", headers)) == CONFLICT


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_large_response_arrives_whole(site, client, method):
    site.upstream.script(Reply(200, LARGE))
    response = client.send(method, "/tickets")
    assert (result(response), response.content == LARGE) == (200, True)


def test_a_secret_late_in_a_large_read_aborts_the_response(site, client):
    site.upstream.script(Reply(200, b"." * (9 * MIB) + SECRET.encode() + b"end"))
    received = bytearray()
    url = client.gateway.url + client.path("/files/a")
    with (
        pytest.raises(httpx.TransportError),
        HTTP.stream("GET", url, headers=client.run.api.headers) as response,
    ):
        for chunk in response.iter_raw():
            received += chunk
    assert received and not received.strip(b".")


def test_an_incomplete_upload_is_not_sent(site, client):
    disconnect(client.begin("PUT", "/files/a", UPLOAD, length=len(UPLOAD) + 1))
    assert result(client.put("/files/a", b"next")) == 200
    assert site.bodies() == [b"next"]


def test_a_body_whose_fields_are_read_must_fit_in_memory(site, client):
    response = client.put("/by-field", b'{"name": "a", "data": "%b"}' % (b"x" * 8 * MIB), JSON)
    assert (result(response), site.upstream.requests) == (TOO_LARGE, [])


def test_a_full_spool_rejects_an_upload_until_there_is_room(make_site, background, tmp_path):
    (spool := tmp_path / "spool").mkdir()
    site = make_site(top=f'spool_dir = "{spool}"\nlimits.spool_bytes = {2 * MIB}')
    client, gate = site.client(), site.upstream.hold(200)
    first = background.submit(client.put, "/files/first", UPLOAD)
    site.upstream.wait_for(1)
    assert_no_room(client.put("/files/a", UPLOAD))
    assert_no_room(send_chunked(client, UPLOAD))
    assert (len(site.upstream.requests), list(spool.iterdir())) == (1, [])
    assert result(client.put("/files/small")) == 200
    gate.set()
    assert result(first.result()) == 200
    wait_until("the spool has room", lambda: client.put("/files/a", UPLOAD).is_success)


def test_an_upload_is_rejected_if_the_spool_directory_cannot_be_written(make_site, tmp_path):
    # Permissions would not stop root, so the directory is removed instead.
    (spool := tmp_path / "spool").mkdir()
    site = make_site(top=f'spool_dir = "{spool}"')
    client = site.client()
    spool.rmdir()
    assert_no_room(client.put("/files/a", UPLOAD))
    assert (site.upstream.connection_count, site.operations()) == (0, [])
    spool.mkdir()
    assert result(client.put("/files/a", UPLOAD)) == 200


@pytest.mark.matrix
def test_a_gateway_does_not_start_without_its_spool_directory(make_gateway, upstream):
    with pytest.raises(AssertionError, match=r"the gateway exited: .*`spool_dir`"):
        make_gateway(api_config(upstream.url, top='spool_dir = "missing"'), FILES)
