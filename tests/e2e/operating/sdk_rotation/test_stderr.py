"""A warning that cannot be written ends neither a holder nor its renewals."""

import os
from contextlib import suppress

import pytest

from .support import succeed

pytestmark = pytest.mark.matrix


def closed_pipe(_cleanup):
    reader, writer = os.pipe()
    os.close(reader)
    return writer


def full_pipe(cleanup):
    reader, writer = os.pipe()
    cleanup.callback(os.close, reader)
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    os.set_blocking(writer, True)
    return writer


def full_disk(_cleanup):
    return os.open("/dev/full", os.O_WRONLY)


def cause_warnings(site, holders):
    for file in (site.ca_file, site.cert_file):
        file.write_text("")
        succeed(holders)
        file.unlink()
        succeed(holders)


@pytest.mark.parametrize("open_stderr", [closed_pipe, full_pipe, full_disk])
def test_a_holder_outlives_its_stderr(site, start_holders, cleanup, open_stderr):
    cleanup.callback(os.close, stderr := open_stderr(cleanup))
    holders = start_holders(stderr)
    cause_warnings(site, holders)
    succeed(holders, "renew")
    assert [holder.finish() for holder in holders] == [0, 0]


@pytest.mark.long
def test_python_may_close_stderr_under_its_own_handler(site, start_holders):
    python = start_holders()[:1]
    succeed(python, "close_stderr")
    cause_warnings(site, python)
