"""Long-running clients pick up a new CA, client certificate or token without a restart."""

import uuid
from contextlib import closing

import pytest

from approvals.webhooks.support import freeze
from gateway.presets.exec_support import Session
from gateway.tools.hosts import OK, code
from gateway.tools.relay import Relay
from harness import holds_for, wait_until
from operating.network.certificates import Certificate
from operating.network.outbound import Destinations, signs_in, traced_read

from .files import replace
from .metrics import metric
from .tls_site import Identity

# Longer than the interval at which a process reads its files.
RELOAD_S = 2.5


class Clients:
    """Each method starts a client, and returns a function that asserts that it still works."""

    def __init__(self, site, spawn):
        self.site, self.spawn, self.binaries = site, spawn, site.deployment.binaries

    def session(self, *words):
        def launch(_, command):
            env = self.site.env | {"HOME": str(self.site.directory)}
            return self.spawn(self.binaries.ringfence, *words, "--", *command, env=env)

        return Session(launch, self.site.directory, None)

    def assert_releases(self, session, scope):
        def held():
            return self.site.api("auditor").items("/v1/leases", state="held", scope=scope)

        assert held()
        assert session.finish() == 0 and not held(), session.process.stderr

    def gateway(self):
        gateway = self.site.gateway.start()

        def check():
            assert gateway.write() == 201, gateway.log

        check()
        return check

    def exec(self):
        session = self.session(
            "exec", "--gateway", self.site.gateway.url, "--scope", "ops/files/**", "--ttl", "2m"
        )
        assert session.put(body="before").status == 200

        def check():
            assert session.put(body="after").status == 200, session.process.stderr
            self.assert_releases(session, "ops/files/**")
            assert "warning" not in session.process.stderr

        return check

    def lease_exec(self):
        session = self.session("lease", "exec", "--scope", "job/nightly", "--ttl", "2m")
        return lambda: self.assert_releases(session, "job/nightly")

    def watch(self):
        process = self.spawn(self.binaries.ringfence, "watch", env=self.site.env)

        def check():
            scope, run = f"seen/{uuid.uuid4().hex[:8]}", self.site.run()

            def is_shown():
                assert process.running, process.stderr
                run.call("DELETE", f"/v1/leases/{run.acquire(scope)['id']}")
                return scope in process.stdout

            wait_until("the event is shown", is_shown, 30)

        check()
        return check

    def all(self):
        checks = [self.gateway(), self.exec(), self.lease_exec(), self.watch()]
        return lambda: [check() for check in checks]


@pytest.fixture
def clients(site, spawn):
    return Clients(site.start(), spawn)


@pytest.fixture
def client_identity(site, clients):
    identity = Identity(site.directory / "client", site.issue())
    site.env |= {
        "RINGFENCE_CLIENT_CERT_FILE": str(identity.file),
        "RINGFENCE_CLIENT_KEY_FILE": str(identity.key_file),
    }
    site.admit_clients_of(site.ca)
    return identity


def test_clients_follow_a_new_ca_and_client_certificate(site, clients, client_identity):
    check, ca = clients.all(), site.new_ca()
    site.trust(site.ca, ca)
    site.identity.install(site.issue(ca))
    client_identity.install(site.issue(ca))
    site.admit_clients_of(ca)
    check()


@pytest.mark.long
@pytest.mark.parametrize("content", ["half written", "empty", "missing"])
def test_unusable_files_keep_the_previous_content(site, clients, client_identity, content):
    check = clients.gateway()
    for file in (site.profile / "ca.pem", client_identity.file):
        replace(file, file.read_text()[:200] if content == "half written" else "")
        if content == "missing":
            file.unlink()
    site.restart_node()
    check()


@pytest.mark.long
@pytest.mark.parametrize("days", [(-2, -1), (1, 2)])
def test_an_invalid_client_certificate_replaces_no_valid_one(site, clients, client_identity, days):
    check = clients.gateway()
    client_identity.install(site.issue(days=days))
    site.restart_node()
    check()


@pytest.mark.long
def test_a_gateway_stops_trusting_a_removed_ca_and_logs_the_cause(site, clients):
    check, gateway = clients.gateway(), site.gateway
    site.trust(site.new_ca())
    site.restart_node()
    assert gateway.get("/readyz").status_code == 503
    wait_until("the cause is logged", lambda: "certificate" in gateway.log, 40)
    wait_until("the gauge drops", lambda: metric(gateway, "gateway_cluster_reachable") == 0, 40)
    site.trust(site.ca)
    check()
    wait_until("the gauge recovers", lambda: metric(gateway, "gateway_cluster_reachable") == 1, 40)


def test_clients_follow_new_tokens(site, clients):
    check = clients.all()
    operator = site.deployment.api(site.deployment.client, "operator")
    old = operator.items("/v1/tokens")
    site.deployment.create_tenant(renewed := site.directory / "renewed")
    for file in renewed.glob("*.token"):
        file.replace(site.profile / file.name)
    # As in the manual, nothing waits between the two steps.
    for token in old:
        operator.call("DELETE", f"/v1/tokens/{token['id']}")
    check()


@pytest.mark.long
@pytest.mark.parametrize("content", ["", "two\nlines\n", None])
def test_an_unusable_token_file_keeps_the_previous_token(site, clients, content):
    clients.gateway()
    file = site.profile / "gateway.token"
    file.unlink() if content is None else replace(file, content)
    holds_for("writes succeed", lambda: site.gateway.write() == 201, RELOAD_S)


@pytest.mark.matrix
def test_exec_and_mcp_follow_a_new_ca_of_the_gateway(site, clients, make_mock, binaries, cleanup):
    gateway, ca = site.gateway, site.new_ca()
    gateway.config += make_mock("json modern").table()
    gateway.start()
    check_exec = clients.exec()
    options = ["--gateway", gateway.url, "--gateway-ca-file", str(site.profile / "ca.pem")]
    relay = cleanup.enter_context(closing(Relay(binaries, site.env, options, False)))
    assert code(relay.use("write", path="before")) == OK

    site.trust(site.ca, ca)
    gateway.identity.install(site.issue(ca))
    gateway.process.kill()
    gateway.start()

    check_exec()
    assert code(relay.use("write", path="after")) == OK


@pytest.mark.matrix
def test_a_node_follows_a_new_ca_of_its_webhook_provider_and_collector(own, node, tmp_path, cleanup):
    old, new = (Certificate(tmp_path, is_ca=True) for _ in range(2))
    destinations = Destinations(tmp_path, cleanup, Certificate(tmp_path, new).server_context(), "127.0.0.1")
    destinations.configure(node, old.file)
    own.start()
    assert not signs_in(node) and not destinations.were_called

    replace(old.file, old.pem + new.pem)

    destinations.receiver.wait_accepted(freeze(own, "default"))
    wait_until("single sign-on works", lambda: signs_in(node), 30)
    trace = traced_read(own)
    wait_until("the span arrives", lambda: destinations.collector.spans(trace), 20)
