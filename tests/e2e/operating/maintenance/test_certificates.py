"""A certificate outside its validity never replaces a valid one."""

import pytest

from harness import wait_until
from harness.selection import in_ci
from operating.deploy import certificates

from .clock import DAY_S
from .doctor import Doctor
from .tls_site import presents

DAYS = {"expired": (-2, -1), "not valid": (1, 365)}


@pytest.fixture(params=in_ci(["api", "gateway"], "api"))
def listener(request, site):
    """The server, the files of its certificate, and a function that starts it."""
    if request.param == "api":
        return site.node, site.identity, site.deployment.start
    return site.gateway, site.gateway.identity, lambda: site.start().gateway.start()


@pytest.mark.matrix
@pytest.mark.parametrize("problem", [*DAYS])
def test_an_invalid_certificate_is_rejected_and_the_next_valid_one_is_taken(site, listener, problem):
    server, identity, start = listener
    start()
    good, bad = identity.certificate, site.issue(days=DAYS[problem])

    identity.install(bad)
    wait_until("the file is read", lambda: problem in server.log or presents(server.port, bad), 20)
    assert presents(server.port, good) and "cert_file" in server.log
    check = "certificates" if server is site.node else "gateways"
    Doctor.of(site.deployment).wait(check, "fail")

    identity.install(site.issue())
    wait_until("the renewal is served", lambda: presents(server.port, identity.certificate), 20)
    Doctor.of(site.deployment).wait(check, "ok")


@pytest.mark.long
def test_a_future_certificate_is_taken_once_it_is_valid(site, listener, clock):
    server, identity, start = listener
    server.env |= clock.env
    start()
    identity.install(site.issue(days=DAYS["not valid"]))
    wait_until("the file is rejected", lambda: "not valid" in server.log, 20)

    clock.step(2 * DAY_S)

    wait_until("it is served", lambda: presents(server.port, identity.certificate), 30)


@pytest.mark.long
@pytest.mark.parametrize("problem", DAYS)
def test_an_invalid_certificate_at_the_start_is_logged(site, listener, problem):
    server, identity, start = listener
    identity.install(site.issue(days=DAYS[problem]))
    start()
    wait_until(
        "it is logged", lambda: any("ERROR" in it and problem in it for it in server.log.splitlines()), 20
    )
    if server is site.gateway and problem == "expired":
        Doctor.of(site.deployment).wait("gateways", "fail", "expired")


def test_a_new_ca_issues_certificates_while_its_file_also_has_the_old_one(
    make_deployment, binaries, tmp_path
):
    deployment, new = make_deployment(size=1), tmp_path / "new"
    binaries.cli("cluster", "certs", "--dir", new, "--name", "ringfence")
    assert {file.name for file in new.iterdir()} == {"ca.pem", "ca-key.pem"}
    directory = deployment.directory / "ca"
    (new / "ca-key.pem").replace(directory / "ca-key.pem")
    both = [(each / "ca.pem").read_text() for each in (directory, new)]

    for order in (both, reversed(both)):
        (directory / "ca.pem").write_text("".join(order))
        deployment.issue("--node", 1, "--renew")
        issued = certificates.read(deployment.nodes[0].directory / "node.pem")
        issued.verify_directly_issued_by(certificates.read(new / "ca.pem"))
