"""An implementation of reference/grant.md agrees with the cluster and the guard."""

import base64
import hashlib
import itertools
import json
import re
import time

import pytest
import rfc8785
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from harness.api import HTTP

from .pages import read

POLICY = {"destinations": [], "severity": "low"}


def decode(part):
    return base64.urlsafe_b64decode(part + "=" * (-len(part) % 4))


def verify(cluster, token, typ="ringfence-grant+jwt"):
    jwks = HTTP.get(f"{cluster.urls[0]}/.well-known/jwks.json").json()
    header, payload, signature = token.split(".")
    keys = {f'{{"alg":"EdDSA","kid":"{key["kid"]}","typ":"{typ}"}}': key for key in jwks["keys"]}
    key = keys[decode(header).decode()]
    thumbprint = hashlib.sha256(rfc8785.dumps({name: key[name] for name in ("crv", "kty", "x")}))
    assert decode(key["kid"]) == thumbprint.digest()
    public_key = Ed25519PublicKey.from_public_bytes(decode(key["x"]))
    public_key.verify(decode(signature), f"{header}.{payload}".encode())
    claims = json.loads(decode(payload))
    assert (claims["iss"], claims["tenant"]) == (jwks["cluster"], "default")
    first_column = "".join(re.findall(r"^\|[^|]+", read("reference/grant.md"), re.MULTILINE))
    assert not [name for name in claims if f"`{name}`" not in first_column], "undocumented claims"
    return claims


def entries(claims):
    return claims["scopes"] + [
        {**group, "s": f"{group['s']}/{name}" if name else group["s"]}
        for group in claims.get("groups", [])
        for name in group["n"]
    ]


def covers(scope, resource):
    return re.fullmatch(re.escape(scope).replace(r"/\*\*", "(/.+)?").replace(r"\*", "[^/]+"), resource)


def overlap(first, second):
    return covers(first, second.removesuffix("/**")) or covers(second, first.removesuffix("/**"))


def matches(actions, action, ignore_case=False):
    fold = str.lower if ignore_case else str
    return "*" in actions or fold(action) in map(fold, actions)


def needs_approval(claims, entry, resource, action):
    if not matches(entry.get("apr", []), action, ignore_case=True):
        return False
    for rule in claims.get("rules", []):
        if covers(rule.get("p", rule["s"]), resource) and matches(rule.get("a", ["*"]), action, rule["apr"]):
            return rule["apr"]
    return "rules" not in claims


def check(claims, resource, action, marks):
    """Return the error for a first write without a statement, or None."""
    for entry in entries(claims):
        marks[entry["s"], entry["m"]] = max(claims["fence"], marks.get((entry["s"], entry["m"]), 0))
    covering = next((entry for entry in entries(claims) if covers(entry["s"], resource)), None)
    if not covering:
        return "out_of_scope"
    may_write = covering["m"] != "s" and claims.get("authority", "write") == "write"
    if not (may_write and matches(covering.get("a", ["*"]), action)):
        return "action_not_permitted"
    for entry, ((scope, mode), fence) in itertools.product(entries(claims), marks.items()):
        if fence > claims["fence"] and overlap(entry["s"], scope) and entry["m"] + mode not in ("ss", "oo"):
            return "stale_fence"
    return "approval_required" if needs_approval(claims, covering, resource, action) else None


def install(cluster, *rules):
    admin = cluster.role("admin")
    headers = {**admin.headers, "If-Match": admin.send("GET", "/v1/policies").headers["ETag"]}
    HTTP.put(f"{cluster.urls[0]}/v1/policies", headers=headers, json={"rules": rules}).raise_for_status()


def test_signature(cluster):
    run = cluster.run()
    lease, other = run.acquire("a/b"), run.acquire("a/c")
    claims = verify(cluster, lease["grant"])
    assert (claims["lease"], claims["sub"], claims["fence"]) == (lease["id"], lease["run"], lease["fence"])
    with pytest.raises(KeyError):
        verify(cluster, run.token)
    with pytest.raises(InvalidSignature):
        verify(cluster, ".".join(lease["grant"].split(".")[:2] + other["grant"].split(".")[2:]))


def test_scope_action_and_approval(cluster):
    install(
        cluster,
        {"scope": "site/*/*/tmp", "approval": "none"},
        {"scope": "site/a/*", "when": ["delete"], "deny": True},
        {"scope": "site/a/prod/**", "actions": ["put"], "approval": "per_operation"},
    )
    write_set = [
        {"scope": "site/a/**", "mode": "exclusive"},
        {"scope": "site/b", "mode": "shared"},
        {"scope": "site/c", "mode": "optimistic", "actions": ["put"]},
    ]
    grant = cluster.run().call("POST", "/v1/leases", {"write_set": write_set, "ttl_ms": 300_000})["grant"]
    claims, target, seen = verify(cluster, grant), cluster.role("target"), set()
    request = {"grant": grant, "key": "k", "fingerprint": "sha256:" + "0" * 64}
    names = ["a", "ab", "a/dev", "a/prod", "a/prod/x", "a/prod/tmp", "b", "c", "c/x"]
    for name, action in itertools.product(names, ["put", "Put", "delete"]):
        write = {"resource": f"site/{name}", "action": action}
        error = target.send("POST", "/v1/verify", request | write).json().get("error")
        assert check(claims, **write, marks={}) == error, write
        seen.add(error)
    assert seen == {None, "out_of_scope", "action_not_permitted", "approval_required"}


@pytest.mark.matrix
def test_fence_rule(cluster, service):
    run, marks, seen = cluster.run(), {}, set()
    holds = itertools.product(["/**", "/x"], ["exclusive", "shared", "optimistic"])
    for case, pair in enumerate(itertools.product(holds, repeat=2)):
        writes = []
        for index, (suffix, mode) in enumerate(pair):
            name = f"{case}-{index}"
            write_set = [
                {"scope": f"notification-policy/{name}", "mode": "exclusive"},
                {"scope": f"config/{case}{suffix}", "mode": mode},
            ]
            lease = run.call("POST", "/v1/leases", {"write_set": write_set, "ttl_ms": 300_000})
            run.call("DELETE", f"/v1/leases/{lease['id']}")
            writes.append((name, lease["grant"]))
        for name, grant in reversed(writes):
            path = f"/v1/notification-policies/{name}"
            error = service.write("PUT", path, grant, POLICY, {"If-None-Match": "*"}).json().get("error")
            assert check(verify(cluster, grant), f"notification-policy/{name}", "create", marks) == error
            seen.add(error)
    assert seen == {None, "stale_fence"}


def test_compact_grant(cluster):
    scopes = {"repo/docs/**", *(f"repo/services/billing/src/handlers/{n}.py" for n in range(200))}
    lease = HTTP.post(
        f"{cluster.urls[0]}/v1/leases",
        headers={**cluster.run().headers, "Prefer": "compact-grant"},
        json={"write_set": [{"scope": scope, "mode": "exclusive"} for scope in scopes]},
    ).json()
    claims = verify(cluster, lease["grant"])
    assert claims["scopes"] == []
    assert {entry["s"] for entry in entries(claims)} == scopes


def test_statement(cluster):
    install(cluster, {"scope": "release/**", "approval": "per_operation"})
    run = cluster.run()
    grant = verify(cluster, run.acquire("release/eu")["grant"])
    write = {"resource": "release/eu", "action": "deploy", "expected_version": "7"}
    operation = run.call("POST", "/v1/operations", {**write, "command": {}}, key="deploy-1")
    path, decision = f"/v1/approvals/{operation['approval']}", {"fingerprint": operation["fingerprint"]}
    cluster.role("approver", "alice").call("POST", f"{path}/approve", decision)
    run.start(operation)
    claims = verify(cluster, run.call("GET", path)["statement"], "ringfence-approval+jwt")
    assert claims.pop("exp") > time.time()
    assert claims == {
        **write,
        **decision,
        "iss": grant["iss"],
        "tenant": grant["tenant"],
        "requested_by": grant["principal"],
        "run": grant["sub"],
        "key": "deploy-1",
        "operation": operation["id"],
        "approval": operation["approval"],
        "approved_by": "approver:alice",
    }
