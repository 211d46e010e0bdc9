"""Both units start, fail, reload and restart as the installation page says."""

import pytest

from .manual import printed

pytestmark = pytest.mark.long


@pytest.fixture(params=["node", "gateway"])
def unit(request):
    return request.getfixturevalue(request.param)


def test_typo_fails_the_reload_and_the_start(machine, unit):
    process = unit.show("MainPID")
    machine.run(f"systemctl reload {unit.name}")
    unit.edit("1i lisen = 1")
    change = printed("install", "systemctl reload").replace("ringfence", unit.name)
    machine.fail(change)
    unit.wait_for_log("lisen")
    assert unit.show("MainPID") == process

    unit.assert_start_fails("lisen")
    unit.edit("1d")
    unit.restart()
    machine.run(change)


def test_missing_or_unreadable_file_fails_the_start(machine, node, gateway):
    gateway.edit('1i tls = { cert_file = "absent.pem", key_file = "absent.pem" }')
    machine.fail("systemctl reload ringfence-gateway")
    gateway.assert_start_fails("tls.cert_file")
    gateway.edit("1d")
    for unit, names in [(gateway, ["gateway.token", "gateway.toml"]), (node, ["signing.pem", "node.pem"])]:
        missing, unreadable = names
        machine.run(f"mv {unit.directory}/{missing} .; systemctl reset-failed")
        unit.assert_start_fails(missing)
        machine.run(f"mv {missing} {unit.directory}; chmod g-r {unit.directory}/{unreadable}")
        unit.assert_start_fails(unreadable)
        machine.run(f"chmod g+r {unit.directory}/{unreadable}")
        unit.restart()


def test_every_crash_is_restarted(machine, node, gateway):
    # By default, systemd's limit is five starts.
    for count, signal in enumerate(["KILL", "ABRT"] * 3, 1):
        machine.run(f"systemctl kill --signal={signal} ringfence ringfence-gateway")
        for unit in node, gateway:
            machine.wait_for(f"systemctl show {unit.name} -p NRestarts | grep -x NRestarts={count}")
            unit.wait_until_ready()


def test_start_is_retried_until_the_address_is_free(machine, node, gateway):
    machine.run("systemctl stop ringfence ringfence-gateway")
    listen = "for (const port of [7101, 7300]) http.createServer((_, r) => r.end()).listen(port, '127.0.0.1')"
    machine.run(f'systemd-run --unit=test-listener node -e "{listen}"')
    machine.wait_for("curl -s 127.0.0.1:7300")
    for unit in node, gateway:
        machine.fail(f"systemctl start {unit.name}")
    machine.run("systemctl stop test-listener")
    gateway.wait_until_ready()


def test_gateway_starts_without_the_cluster(machine, node, gateway):
    machine.run("systemctl stop ringfence; systemctl restart ringfence-gateway")
    machine.fail(gateway.probe)
    node.restart()
    gateway.wait_until_ready()


def test_journald_can_restart_and_stop(machine, node, gateway):
    processes = [unit.show("MainPID") for unit in (node, gateway)]
    machine.run("systemctl restart systemd-journald")
    gateway.edit("1i first_typo = 1")
    gateway.wait_for_log("first_typo")

    # Unlike a restart, this closes the services' streams. A listening socket would turn it into a restart.
    machine.run("systemctl stop 'systemd-journald*.socket'; systemctl stop systemd-journald")
    machine.run("systemctl start systemd-journald")
    gateway.edit("s/first_typo/second_typo/")
    node.edit("s/^# keep_days/keep_days/")
    machine.run("systemctl reload ringfence")
    for url in "http://127.0.0.1:7300", "https://a.example:7101":
        metrics = f"curl -s --cacert tenant/ca.pem {url}/metrics"
        machine.wait_for(f"{metrics} | grep '^ringfence_log_lines_dropped_total [1-9]'")
    machine.run("ringfence --cluster-dir tenant lease exec --scope job/after -- true")
    assert [unit.show("MainPID") for unit in (node, gateway)] == processes


def test_reinstall_restarts_nothing_and_purge_keeps_the_data(machine, node, gateway):
    processes = [unit.show("MainPID") for unit in (node, gateway)]
    machine.run("dpkg --install /opt/ringfence.deb")
    assert [unit.show("MainPID") for unit in (node, gateway)] == processes
    machine.run("dpkg --purge ringfence; dpkg --install /opt/ringfence.deb")
    machine.fail("pgrep -x ringfence")
    node.restart()
    gateway.restart()
