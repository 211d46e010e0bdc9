"""Responses are read alike however they are split, and a broken one never passes for a whole one."""

from typing import cast

import pytest

from ringfence._common.dual import block
from ringfence._transport.deadline import Deadline
from ringfence._transport.http import Origin, Response, encode_request
from ringfence._transport.sockets import Socket

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"Content-Length: 5\r\n\r\nhello"
CHUNKED = OK + b"transfer-encoding: Chunked\r\n\r\n"
CHUNKS = CHUNKED + b"2;note=1\r\nhe\r\n03\r\nllo\r\n0\r\nTrailer: 1\r\n\r\n"


class Pieces:
    def __init__(self, data: bytes, size: int) -> None:
        self._pieces = (data[start : start + size] for start in range(0, len(data), size))

    async def receive(self, deadline: Deadline) -> bytes:
        return next(self._pieces, b"")


def read(data: bytes, size: int = 1 << 20, method: str = "GET") -> tuple[int, bytes, bool]:
    response = Response(cast(Socket, Pieces(data, size)), method, Deadline(1, 1))
    block(response.read_head())
    return response.status, block(response.read_body()), response.is_reusable


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (SIZED, (200, b"hello", True)),
        (CHUNKS, (200, b"hello", True)),
        (SIZED.replace(OK, OK + b"X-Content-Length: 1\r\nX: connection: close\r\n"), (200, b"hello", True)),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + SIZED, (200, b"hello", True)),
        (b"HTTP/1.1 204\r\n\r\n", (204, b"", True)),
        (SIZED.replace(OK, OK + b"Connection: TE, Close\r\n"), (200, b"hello", False)),
        (SIZED.replace(b"1.1", b"1.0"), (200, b"hello", False)),
        (OK + b"\r\nhello", (200, b"hello", False)),
    ],
)
def test_response_in_pieces_of_any_size(data, expected):
    assert {read(data, size) for size in range(1, len(data) + 1)} == {expected}


def test_response_to_head_has_no_body():
    assert read(SIZED.removesuffix(b"hello"), method="HEAD") == (200, b"", False)
    assert read(CHUNKED, method="HEAD") == (200, b"", False)


@pytest.mark.parametrize("data", [SIZED, CHUNKS])
@pytest.mark.parametrize("surplus", [SIZED.replace(b"200", b"500"), b"H", b"?"])
def test_surplus_bytes_are_not_left_for_the_next_request(data, surplus):
    assert read(data + surplus) == (200, b"hello", False)


def test_interrupt_during_parsing_reaches_the_caller(monkeypatch):
    def interrupt(_: Response) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(Response, "on_headers_complete", interrupt)
    with pytest.raises(KeyboardInterrupt):
        read(SIZED)


@pytest.mark.parametrize("data", [SIZED, CHUNKS])
def test_truncated_response_is_rejected(data):
    for end in range(len(data)):
        with pytest.raises(ConnectionError, match="closed"):
            read(data[:end])


@pytest.mark.parametrize(
    "data",
    [
        b"SSH-2.0-server\r\n\r\n",
        b"HTTP/1.1 2000 OK\r\n\r\n",
        OK + b"Content-Length: -1\r\n\r\n",
        OK + b"Content-Length: 0\r\nContent-Length: 1\r\n\r\na",
        CHUNKS.replace(OK, OK + b"Content-Length: 1\r\n"),
        b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n",
        CHUNKED + b"0x1\r\na\r\n0\r\n\r\n",
        CHUNKED + b"1\r\nab\r\n0\r\n\r\n",
        pytest.param(OK + b"a" * (200 << 10), id="endless head"),
    ],
)
def test_malformed_response_is_rejected(data):
    with pytest.raises(ConnectionError, match="not valid HTTP"):
        read(data)


@pytest.mark.parametrize(
    ("url", "path", "address", "head"),
    [
        ("https://n.test", "/v1/a?b=%2F", ("n.test", 443), "/v1/a?b=%2F HTTP/1.1\r\nhost: n.test"),
        ("http://[::1]:7/rf", "/v1/a", ("::1", 7), "/rf/v1/a HTTP/1.1\r\nhost: [::1]:7"),
        ("http://ü.test/rf", "/é b", ("xn--tda.test", 80), "/rf/%C3%A9%20b HTTP/1.1\r\nhost: xn--tda.test"),
    ],
)
def test_request_names_its_host_and_escapes_its_path(url, path, address, head):
    origin = Origin.parse(url)
    assert (origin.host, origin.port) == address
    request = encode_request(origin, "POST", path, {"a": "b"}, b"")
    assert (
        request.decode() == f"POST {head}\r\naccept-encoding: identity\r\na: b\r\ncontent-length: 0\r\n\r\n"
    )
