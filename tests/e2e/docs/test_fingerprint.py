"""An implementation of reference/fingerprint.md agrees with the cluster and the guard."""

import hashlib
import json

import rfc8785

from .pages import blocks, vectors

PAGE = "reference/fingerprint.md"
DEPLOY = {"resource": "release/prod-eu", "action": "deploy"}


def canonical(resource, action, command):
    return rfc8785.dumps({"tenant": "default", "resource": resource, "action": action, "command": command})


def fingerprint(**request):
    return "sha256:" + hashlib.sha256(b"ringfence/fingerprint/1\n" + canonical(**request)).hexdigest()


def test_canonical_form():
    command = json.loads(vectors(PAGE)[0][0])
    assert canonical(**DEPLOY, command=command).decode() == blocks(PAGE, "json")[0].strip()


def test_vectors(cluster):
    run = cluster.run()
    for command, expected in vectors(PAGE):
        request = {**DEPLOY, "command": json.loads(command)}
        assert fingerprint(**request) == expected
        assert run.call("POST", "/v1/operations", request)["fingerprint"] == expected
    assert run.send("POST", "/v1/operations", {**DEPLOY, "command": [2**53 - 1]}).is_success
    inexact = run.send("POST", "/v1/operations", {**DEPLOY, "command": [2**53]})
    assert inexact.json()["error"] == "inexact_number"


def test_guard_preview(cluster, service):
    resource = "notification-policy/a"
    grant = cluster.run().acquire(resource)["grant"]
    headers = {"If-Match": '"1"', "Ringfence-Preview": "true"}
    policy = {"severity": "élevée", "destinations": []}
    for method, action, command in [("PUT", "update", policy), ("DELETE", "delete", None)]:
        preview = service.write(method, "/v1/notification-policies/a", grant, command, headers).json()
        assert preview["fingerprint"] == fingerprint(resource=resource, action=action, command=command)
