"""A holder follows its CA file, its client certificate and its token, and ignores unusable ones."""

import pytest

from harness import wait_until

from .support import execute, succeed

EXPIRED, FUTURE = (-30, -1), (1, 30)


def wait_logged(holders, text):
    wait_until(f"all have logged {text!r}", lambda: all(text in each.log.read_text() for each in holders))


def test_a_new_ca_certificate_and_token_fail_no_request(site, start_holders):
    holders, new = start_holders(), site.new_ca()
    site.ca_file.write_text(site.ca.pem + new.pem)
    site.serve(new, site.ca, new)
    succeed(holders)

    site.issue(new)
    site.ca_file.write_text(new.pem)
    site.serve(new, new)
    succeed(holders)

    site.new_token()
    site.delete_token(site.token)
    succeed(holders)
    succeed(holders, "renew")
    assert [holder.finish() for holder in holders] == [0, 0]


@pytest.mark.matrix
def test_unusable_files_never_replace_good_ones(site, start_holders):
    holders, other = start_holders(), site.new_ca()
    site.token_file.write_text(site.token["secret"][:20])
    for days in (EXPIRED, FUTURE):
        site.issue(site.ca, days=days)
        site.ca_file.write_text(site.new_ca(days=days).pem)
        succeed(holders)
    wait_logged(holders, "valid only from")

    site.issue(other)
    for ca, key in (
        ("", ""),
        (other.pem + site.ca.pem[:8], site.key_file.read_text()[:80]),
        (other.pem + site.ca.pem[:200], other.key_file.read_text()),
    ):
        site.ca_file.write_text(ca)
        site.key_file.write_text(key)
        succeed(holders)
    for file in (site.ca_file, site.cert_file):
        file.unlink()
        wait_logged(holders, f"failed to reload {file}")
    succeed(holders)

    # The unusable client certificate does not hold back a new CA.
    site.ca_file.write_text(site.new_ca(days=EXPIRED).pem + other.pem)
    site.serve(other, site.ca)
    succeed(holders)

    site.delete_token(site.token)
    assert all(result.startswith("Unauthorized") for result in execute(holders, "probe"))


@pytest.mark.matrix
@pytest.mark.parametrize("setting", ["RINGFENCE_CLIENT_CERT_FILE", "RINGFENCE_CA_FILE"])
def test_a_tls_failure_names_its_cause(site, start_holders, setting):
    holders, other = start_holders(), site.new_ca()
    assert "certificate" in execute(holders[1:], "fetch")[0]
    if setting == "RINGFENCE_CA_FILE":
        site.ca_file.write_text(other.pem)
        site.serve(site.ca, site.ca)
    else:
        site.serve(site.ca, other)
    wait_logged(holders, setting)
    wait_until("calls report it", lambda: all(setting in result for result in execute(holders, "probe")))
