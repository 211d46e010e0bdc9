"""Routine maintenance under traffic, at a person's pace, fires no alert."""

import pytest

from .testbed import restart

pytestmark = pytest.mark.long
# Processes do not start any faster, and this leaves each one 10 s.
SPEED = 6


def test_rolling_restart(scenario):
    with scenario(3) as site:
        alerts = site.start(SPEED, gateway=True)
        # The worst order: each node is the leader when it stops.
        for node in site.cluster.nodes * 2:
            if site.cluster.leader() is not node:
                site.cluster.cli("cluster", "leader", node.id)
            node.config["console.session_hours"] = 8
            restart(node)
            alerts.pass_minutes(0.5)
        alerts.pass_minutes(4)
        assert site.upstream.writes


def test_member_replacement(scenario):
    with scenario(3) as site:
        alerts = site.start(2 * SPEED, gateway=True)
        old = site.cluster.leader()
        old.stop()
        site.cluster.cli("cluster", "remove", old.id)
        alerts.pass_minutes(2)
        new = site.new_node(replaces=old)
        alerts.pass_minutes(2)
        new.start()
        alerts.pass_minutes(7)
        site.add(new)


def test_learner_is_added_and_a_voter_retired(scenario):
    with scenario(3) as site:
        alerts = site.start(2 * SPEED, gateway=True)
        site.add(new := site.new_node().start(), "--learner")
        alerts.pass_minutes(2)
        site.add(new)
        old = site.cluster.leader()
        site.cluster.cli("cluster", "remove", old.id)
        alerts.pass_minutes(2)
        old.stop()
        alerts.pass_minutes(2)
        site.forget(old)


def test_certificate_renewal(scenario):
    with scenario(1) as site:
        site.start(SPEED, gateway=True)
        site.install_certificate(site.cluster.leader(), gap_minutes=0.5)
        site.install_certificate(None, gap_minutes=0.5)


def test_backup_freeze_and_gateway_restart(scenario, tmp_path):
    with scenario(1) as site:
        alerts = site.start(SPEED, gateway=True)
        site.cluster.cli("cluster", "backup", tmp_path / "backup")
        site.cluster.cli("gateway", "freeze", "--reason=maintenance", token=site.tenant.admin.token)
        alerts.pass_minutes(2)
        site.cluster.cli("gateway", "unfreeze", token=site.tenant.admin.token)
        site.gateway.process.stop()
        site.gateway.start()
