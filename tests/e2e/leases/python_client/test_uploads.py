"""An adapter compares and resends a streamed body without holding it in memory."""

import hashlib
import tracemalloc
from contextlib import suppress

import pytest
import ringfence

from harness.gateway import DROP, Reply
from harness.selection import first_in_ci

from .senders import LOST, SENDERS
from .support import SCOPE

CHUNK = bytes(64 << 10)
SIZE = 8 << 20


def read_digest(handler):
    """Stand in for the mock's reader, which would hold the body in this process."""
    digest, is_chunked = hashlib.sha256(), "Content-Length" not in handler.headers
    while left := int(handler.rfile.readline(), 16) if is_chunked else int(handler.headers["Content-Length"]):
        while left and (chunk := handler.rfile.read(min(left, len(CHUNK)))):
            digest.update(chunk)
            left -= len(chunk)
        if not is_chunked:
            return digest.digest()
        handler.rfile.readline()
    handler.rfile.readline()
    return digest.digest()


@pytest.mark.matrix_except("requests-file-gateway")
@pytest.mark.parametrize(
    ("library", "source", "adapter"),
    [
        ("httpx", "generator", "guard"),
        ("httpx-async", "generator", "gateway"),
        *first_in_ci(
            ("requests", "file", "gateway"),
            ("httpx", "form", "gateway"),
            ("httpx2", "file", "guard"),
            ("requests", "generator", "guard"),
            ("httpx2-async", "generator", "guard"),
            ("httpx2-async", "form", "guard"),
        ),
    ],
)
def test_large_body_is_streamed_and_its_retry_recognized(
    run, upstream, tmp_path, monkeypatch, cleanup, library, source, adapter
):
    monkeypatch.setattr("harness.gateway._read_body", read_digest)
    lease = run.lease(SCOPE).acquire()
    auth = ringfence.GuardAuth(lease) if adapter == "guard" else ringfence.GatewayAuth(run, url=upstream.url)

    def upload(end):
        chunks = [CHUNK] * (SIZE // len(CHUNK)) + [end]

        async def produce():
            for chunk in chunks:
                yield chunk

        with (tmp_path / "body").open("w+b") as file, suppress(*LOST):
            file.writelines(chunks)
            file.seek(0)
            body = file if source != "generator" else produce() if "async" in library else iter(chunks)
            options = {"data" if library == "requests" else "content": body}
            options = {"files": {"file": file}} if source == "form" else options
            SENDERS[library]("POST", upstream.url, auth=auth, **options)

    upstream.script(DROP, Reply(307, headers={"Location": "/moved"}), DROP)
    upload(b"a")
    upload(b"a")
    tracemalloc.start()
    cleanup.callback(tracemalloc.stop)
    upload(b"b")
    assert tracemalloc.get_traced_memory()[1] < SIZE / 2

    first, retry, moved, other = upstream.requests
    assert (
        first.headers["Idempotency-Key"]
        == retry.headers["Idempotency-Key"]
        != other.headers["Idempotency-Key"]
    )
    assert retry.body == moved.body
    assert source == "form" or retry.body == hashlib.sha256(bytes(SIZE) + b"a").digest()
