"""Control characters in a command cannot change what an approver sees in a terminal."""

import json

import pytest

from .tenant import GATED, Run

CONTROLS = "\u202e\u202c\u2066\u2069\u200f\u061c\x9b\x85\x7f\x1b"
COMMAND = {"payee": f"Müller {CONTROLS}9876-4321"}


@pytest.fixture
def operation(tenant):
    tenant.set_rules(GATED | {"show": ["/payee"]})
    return Run(tenant).claim(command=COMMAND)


@pytest.mark.parametrize("command", ["approval list", "approval show {approval}"])
def test_control_characters_are_escaped(cluster, tenant, operation, command):
    output = cluster.cli(*command.format(**operation).split(), token=tenant.approver.token).stdout
    assert not set(CONTROLS) & set(output)
    assert "Müller " + "".join(f"\\u{ord(control):04x}" for control in CONTROLS) in output


def test_escaped_json_output_keeps_its_value(cluster, tenant, operation):
    args = ("approval", "show", operation["approval"], "--output", "json")
    output = cluster.cli(*args, token=tenant.approver.token).stdout
    assert not set(CONTROLS) & set(output)
    assert json.loads(output)["command"] == COMMAND
