"""Creating, using and ending sessions through the public API."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest

from approvals.rules.tenant import Run, outcome
from harness import Api, wait_until

from .support import CURRENT, open_session, revoke_token, seconds_left, statuses

PER_CREDENTIAL = 20


def person(tenant, *roles):
    return {"tenant": tenant.name, "name": "person@example.com", "roles": roles}


def test_a_session_works_on_every_node_for_12_hours(tenant):
    session = open_session(tenant.approver)
    assert session.token.startswith("rfs_")
    assert statuses(session) == {200}
    current = session.call("GET", CURRENT)
    assert (current["tenant"], current["roles"]) == (tenant.name, ["approver"])
    assert current["principals"] == ["approver:approver"]
    assert seconds_left(current) == pytest.approx(12 * 3600, abs=60)
    assert not current.get("secret")


def test_a_session_expires(tenant):
    session = open_session(tenant.approver, ttl_ms=1000)
    code = open_session(tenant.approver, ttl_ms=1000, link=True)
    later = open_session(tenant.approver, ttl_ms=1000)
    wait_until("the sessions have expired", lambda: statuses(later) == {401})
    assert statuses(session) == {401}
    assert session.send("GET", CURRENT).status_code == 401
    assert code.send("POST", "/v1/sessions", {}).status_code == 401


@pytest.mark.parametrize(
    "body",
    [{"ttl_ms": 999}, {"ttl_ms": 604_800_001}, {"ttl_ms": -1}, {"link": "yes"}, {"tokens": "a"}, {"ttl": 5}],
    ids=str,
)
def test_an_invalid_request_names_the_field(tenant, body):
    response = tenant.approver.send("POST", "/v1/sessions", body)
    assert response.status_code in (400, 422)
    assert next(iter(body)) in response.text


@pytest.mark.matrix
def test_the_oldest_session_of_a_credential_ends_at_the_limit(tenant):
    unrelated = open_session(tenant.auditor)
    oldest, second, *_, newest = (open_session(tenant.approver) for _ in range(PER_CREDENTIAL + 1))
    assert [statuses(each) for each in (oldest, second, newest, unrelated)] == [{401}, {200}, {200}, {200}]


def test_each_request_uses_the_role_that_has_the_permission(tenant):
    session = open_session(tenant.admin, tokens=[tenant.auditor.token, tenant.approver.token])
    assert sorted(session.call("GET", CURRENT)["roles"]) == ["admin", "approver", "auditor"]
    run = Run(tenant).acquire()
    operation = run.claim()

    approve = f"/v1/approvals/{operation['approval']}/approve"
    session.call("POST", approve, {"fingerprint": operation["fingerprint"]})
    revoke = f"/v1/leases/{run.lease['id']}/revoke"
    session.call("POST", revoke, {"fence": run.lease["fence"], "reason": "stuck"})

    principals = {record["event"]: record["principal"] for record in session.items("/v1/audit")}
    assert principals["approval.approve"] == "approver:approver"
    assert principals["lease.revoke"] == "admin:admin"


def test_a_session_has_only_the_permissions_of_its_roles(tenant):
    operation = Run(tenant).acquire().claim()
    deny = f"/v1/approvals/{operation['approval']}/deny"
    assert open_session(tenant.auditor).send("POST", deny, {"reason": "no"}).status_code == 403
    assert open_session(tenant.approver).send("GET", "/v1/audit").status_code == 403
    assert tenant.state(operation) == "awaiting_approval"


def test_a_session_cannot_approve_a_request_made_under_its_own_name(cluster, tenant):
    operation = Run(tenant).acquire().claim()
    session = open_session(cluster.role("approver", "orchestrator", tenant.name))
    approve = f"/v1/approvals/{operation['approval']}/approve"
    assert session.send("POST", approve, {"fingerprint": operation["fingerprint"]}).status_code == 403


def test_a_session_sees_only_its_tenant(tenant, other):
    operation = Run(tenant).acquire().claim()
    session = open_session(other.approver)
    assert session.items("/v1/approvals") == []
    assert session.send("GET", f"/v1/approvals/{operation['approval']}").status_code == 404


def test_further_tokens_must_be_role_tokens_of_the_same_tenant(cluster, tenant, other):
    gateway = cluster.role("gateway", tenant=tenant.name)
    for extra in (other.admin, cluster.operator, Run(tenant).api, gateway, open_session(tenant.admin)):
        response = tenant.auditor.send("POST", "/v1/sessions", {"tokens": [extra.token]})
        assert response.is_client_error, response.text
        assert extra.token not in response.text
    assert tenant.auditor.send("POST", "/v1/sessions", {"tokens": ["unknown"]}).is_client_error


def test_runs_gateways_and_sessions_cannot_create_sessions(cluster, tenant):
    gateway = cluster.role("gateway", tenant=tenant.name)
    for credential in (Run(tenant).api, gateway, open_session(tenant.admin), open_session(cluster.operator)):
        for body in ({}, {"link": True}):
            assert outcome(credential.send("POST", "/v1/sessions", body)) == (403, "forbidden")


def test_only_the_operator_creates_a_session_for_a_person(cluster, tenant):
    body = {"person": person(tenant, "approver", "auditor")}
    code = open_session(cluster.operator, link=True)
    for credential in (tenant.admin, tenant.approver, open_session(cluster.operator), code):
        assert credential.send("POST", "/v1/sessions", body).is_client_error

    current = open_session(cluster.operator, **body).call("GET", CURRENT)

    assert current["tenant"] == tenant.name
    assert sorted(current["principals"]) == ["approver:person@example.com", "auditor:person@example.com"]


@pytest.mark.parametrize("roles", [[], ["operator"], ["gateway"], ["root"]], ids=str)
def test_a_person_needs_tenant_roles(cluster, tenant, roles):
    response = cluster.operator.send("POST", "/v1/sessions", {"person": person(tenant, *roles)})
    assert response.status_code in (400, 422), response.text


def test_revoking_the_token_of_a_person_ends_all_their_sessions(cluster, tenant):
    sessions = [open_session(cluster.operator, person=person(tenant, "approver")) for _ in range(2)]
    revoke_token(tenant, "approver:person@example.com")
    assert [statuses(session) for session in sessions] == [{401}, {401}]


@pytest.mark.parametrize("revoked", ["approver:approver", "auditor:auditor"])
def test_revoking_any_of_its_tokens_ends_a_session(tenant, revoked):
    session = open_session(tenant.approver, tokens=[tenant.auditor.token])
    code = open_session(tenant.approver, tokens=[tenant.auditor.token], link=True)
    revoke_token(tenant, revoked)
    assert statuses(session) == {401}
    assert code.send("POST", "/v1/sessions", {}).status_code == 401


def test_a_session_cannot_use_routes_outside_the_console(cluster, tenant):
    others = [tenant.auditor, tenant.approver, tenant.orchestrator, tenant.target]
    session = open_session(tenant.admin, tokens=[each.token for each in others])
    operator = open_session(cluster.operator)
    requests = [
        (session, "GET", "/v1/tokens", None),
        (session, "POST", "/v1/tokens", {"name": "more", "role": "admin"}),
        (session, "PUT", "/v1/policies", {"rules": []}),
        (session, "POST", "/v1/runs", {"name": "job"}),
        (session, "POST", "/v1/audit", {"stage": "completed", "resource": "a/b"}),
        *((session, "GET", f"/v1/{path}", None) for path in ("watch", "fences", "revocations")),
        (session, "GET", "/v1/audit/export", None),
        (operator, "POST", "/v1/tokens", {"name": "more", "role": "admin", "tenant": tenant.name}),
        (operator, "GET", "/v1/cluster/backup", None),
        (operator, "GET", "/v1/cluster/audit/export", None),
        (operator, "POST", "/v1/cluster/leader", {"id": 1}),
        (operator, "DELETE", "/v1/cluster/members/9", None),
    ]
    results = {
        (method, path): who.send(method, path, body).status_code for who, method, path, body in requests
    }
    assert results == dict.fromkeys(results, 403)
    assert operator.call("GET", CURRENT)["tenant"] is None
    operator.call("GET", "/v1/cluster")


def test_sign_out_on_one_node_ends_only_that_session_on_all(cluster, tenant):
    session, second = open_session(tenant.approver), open_session(tenant.approver)
    assert statuses(session) == {200}
    assert session.at(cluster.followers()[0].url).send("DELETE", CURRENT).status_code == 204
    assert (statuses(session), statuses(second), statuses(tenant.approver)) == ({401}, {200}, {200})
    events = [record["event"] for record in tenant.auditor.items("/v1/audit")]
    assert (events.count("session.create"), events.count("session.end")) == (2, 1)


def test_a_one_time_code_is_only_good_for_a_session_with_the_same_roles(tenant):
    response = tenant.approver.call("POST", "/v1/sessions", {"link": True, "tokens": [tenant.auditor.token]})
    code = Api(tenant.cluster.urls, response["secret"])
    assert code.token.startswith("rfl_")
    assert seconds_left(response) == pytest.approx(600, abs=60)
    assert statuses(code) <= {401, 403}

    current = open_session(code).call("GET", CURRENT)

    assert sorted(current["roles"]) == ["approver", "auditor"]
    assert seconds_left(current) == pytest.approx(12 * 3600, abs=60)
    assert code.send("POST", "/v1/sessions", {}).status_code == 401


def test_a_one_time_code_is_redeemed_once_under_concurrent_use(cluster, tenant):
    urls = cluster.urls * 3
    barrier = Barrier(len(urls))

    def redeem(code):
        barrier.wait()
        return code.request("POST", "/v1/sessions", {}).status_code

    with ThreadPoolExecutor(len(urls)) as pool:
        for _ in range(5):
            code = open_session(tenant.approver, link=True)
            assert sorted(pool.map(redeem, map(code.at, urls))) == [201] + [401] * (len(urls) - 1)


def test_secrets_are_in_no_log_audit_record_or_data_file(cluster, tenant):
    code = open_session(tenant.auditor, link=True, tokens=[tenant.admin.token])
    session = open_session(code)
    texts = [str(session.items("/v1/audit")).encode(), *(node.log.encode() for node in cluster.nodes)]
    texts += [file.read_bytes() for file in cluster.nodes[0].data_dir.rglob("*.wal")]
    for secret in (code.token, session.token, tenant.admin.token):
        assert not any(secret.encode() in text for text in texts)
