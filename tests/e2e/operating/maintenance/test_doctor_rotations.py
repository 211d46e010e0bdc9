"""`doctor` finds a rotation that is incomplete."""

import shutil
import ssl
import uuid
from contextlib import closing, suppress

import pytest

from harness import wait_until
from operating.deploy.deployment import Deployment

from .cases import cases
from .doctor import Doctor
from .files import replace


@pytest.fixture(scope="module")
def deployment(tmp_path_factory, binaries):
    with closing(Deployment(tmp_path_factory.mktemp("rotations"), binaries, size=1)) as shared:
        yield shared.start()


@pytest.fixture(scope="module")
def foreign(tmp_path_factory, binaries):
    """The directory of another `cluster init`."""
    return Deployment(tmp_path_factory.mktemp("foreign"), binaries, size=1).directory


@cases(
    "name",
    *(f"{each}/{file}" for each in ("ca", "node-1") for file in ("signing.pem", "operator.token", "ca.pem")),
    "node-1/node.pem",
    "monitoring/ca.pem",
)
def test_a_stale_file_in_the_directory_of_init(deployment, foreign, tmp_path, name):
    copy = shutil.copytree(deployment.directory, tmp_path / "prod", ignore=shutil.ignore_patterns("data"))
    doctor = Doctor.of(deployment, RINGFENCE_DIR=str(copy / "client"))
    doctor.wait("deployment", "ok", timeout_s=0)

    shutil.copy(foreign / name, copy / name)

    problems = [each for each in doctor.findings("deployment") if each["status"] != "ok"]
    assert name in str(problems) and (foreign / name).read_text().strip() not in str(problems)


@pytest.mark.matrix
def test_settings_and_keys_that_differ_between_members(make_deployment, foreign):
    deployment = make_deployment(size=2)
    odd = deployment.nodes[1]
    replace(odd.directory / "other.token", uuid.uuid4().hex)
    replace(
        odd.directory / "both.pem",
        "".join((each / "ca.pem").read_text() for each in (odd.directory, foreign / "ca")),
    )
    odd.env = {
        "RINGFENCE_AUTH_OPERATOR_TOKEN_FILE": "other.token",
        "RINGFENCE_SIGNING_KEY_FILES": f"signing.pem,{foreign}/ca/signing.pem",
        "RINGFENCE_TLS_CA_FILE": "both.pem",
        "RINGFENCE_AUDIT_KEEP_DAYS": "90",
        "RINGFENCE_OPERATIONS_RETENTION_DAYS": "8",
        "RINGFENCE_RAFT_ELECTION_MS": "400",
        "RINGFENCE_METRICS_REQUIRE_TOKEN": "true",
    }
    doctor = Doctor.of(deployment.start())
    doctor.wait("settings", "warn", "auth", "signing", "tls", "audit", "operations", "raft", "metrics")

    odd.kill()
    odd.env = {"RINGFENCE_TLS_CA_FILE": "both.pem"}
    odd.start().wait_ready()
    doctor.wait("settings", "warn", "tls")
    # The same CAs in the other order, and without a restart.
    file = deployment.nodes[0].directory / "ca.pem"
    replace(file, (foreign / "ca/ca.pem").read_text() + file.read_text())
    doctor.wait("settings", "ok")


@pytest.mark.long
def test_a_gateway_that_would_not_trust_a_new_connection(deployment, foreign, start_gateway, tmp_path):
    profile, doctor = deployment.create_tenant(tmp_path / "profile"), Doctor.of(deployment)
    start_gateway(profile)
    auditor, trusted = deployment.api(profile, "auditor"), (profile / "ca.pem").read_text()
    wait_until("the gateway reports", lambda: auditor.call("GET", "/v1/gateways")["items"])
    doctor.wait("gateways", "ok")

    replace(profile / "ca.pem", other := (foreign / "ca/ca.pem").read_text())
    doctor.wait("gateways", "fail", "CA", timeout_s=60)
    replace(profile / "ca.pem", other + trusted)
    doctor.wait("gateways", "ok", timeout_s=60)


@pytest.mark.long
@pytest.mark.parametrize("place", ["alone", "beside stale CA files"])
def test_only_a_client_that_keeps_rejecting_the_certificate_fails(site, tmp_path, place):
    profile = site.start().deployment.client
    if place == "alone":
        profile = shutil.copytree(profile, tmp_path / "operator")
    doctor = Doctor.of(site.deployment, RINGFENCE_DIR=str(profile))
    with suppress(ssl.SSLCertVerificationError):
        ssl.get_server_certificate(("127.0.0.1", site.node.port), ca_certs=site.new_ca().file)
    doctor.wait("certificates", "ok", timeout_s=0)

    site.trust(site.new_ca())
    site.gateway.start()
    doctor.wait("certificates", "fail", "127.0.0.1", timeout_s=60)
    site.trust(site.ca)
    doctor.wait("certificates", "ok", timeout_s=60)
