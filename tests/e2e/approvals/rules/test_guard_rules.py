"""`deny`, `*` and `when: [delete]` bind a guarded service in each language."""

import uuid

import jwt
import pytest

from guard.python_sdk.support import temporary_database
from harness import wait_until

from .guards import rust_guards, sdk_guards
from .tenant import CREATE, Run, Tenant, outcome
from .workflow import Write, execute

LANGUAGES = ("rust", "python", "typescript")
HELD, FORBIDDEN = (409, "approval_required"), (403, "forbidden")
TEXT = {"text": "a"}
DENY_SECRETS = {"scope": "file/*/*/secret", "deny": True}


@pytest.fixture(scope="module")
def tenant(cluster):
    return Tenant(cluster)


@pytest.fixture(scope="module", params=LANGUAGES)
def language(request):
    return request.param


@pytest.fixture(scope="module")
def guards(language, tenant, binaries, postgres, tmp_path_factory):
    directory = tmp_path_factory.mktemp(language)
    if language == "rust":
        with rust_guards(binaries, tenant, directory) as guards:
            yield guards
        return
    with temporary_database(postgres) as dsn, sdk_guards(language, tenant, directory, dsn) as guards:
        yield guards


@pytest.fixture
def site():
    return uuid.uuid4().hex


@pytest.fixture
def put(guards, site):
    def put(run, path):
        grant = run.lease["grant"]
        return outcome(guards.files.write("PUT", f"/v1/files/{site}/{path}", grant, TEXT, CREATE))

    return put


def renew(run):
    run.lease |= run.api.call("POST", f"/v1/leases/{run.lease['id']}/renew", {})


@pytest.mark.matrix_except("rust-*", "*-pattern-exact")
@pytest.mark.parametrize("lease", ["exact", "subtree"])
@pytest.mark.parametrize(
    "rules",
    [
        [DENY_SECRETS],
        [{"scope": "*/*/*/secret/**", "actions": ["write"], "deny": True}],
        [{"scope": "file/*/*/secrets", "approval": "none"}, {"scope": "file/**", "deny": True}],
    ],
    ids=["pattern", "leading star", "exception"],
)
def test_a_denied_write_is_rejected_and_its_neighbour_passes(tenant, put, site, rules, lease):
    tenant.set_rules(*rules)
    denied, safe = (
        Run(tenant).acquire(f"file/{site}/{path if lease == 'exact' else '**'}")
        for path in ("prod/secret", "prod/secrets")
    )
    assert put(denied, "prod/secret") == HELD
    assert outcome(denied.try_claim(resource=f"file/{site}/prod/secret", action="write")) == FORBIDDEN
    assert put(safe, "prod/secrets") == 200


def test_a_star_within_the_leased_scope_is_exact(tenant, put, site):
    tenant.set_rules({"scope": "file/*/prod/**", "deny": True})
    run = Run(tenant).acquire(f"file/{site}/**")
    assert (put(run, "prod/a"), put(run, "dev/a")) == (HELD, 200)


@pytest.mark.matrix_except("rust-*", "*-each")
@pytest.mark.parametrize(
    "hold", [{"approval": "per_operation"}, {"approval_after": 5}], ids=["each", "budget"]
)
def test_an_approval_admits_a_write_under_a_pattern(tenant, guards, site, hold):
    tenant.set_rules({"scope": "file/*/*/secret", **hold})
    run = Run(tenant).acquire(f"file/{site}/**")
    assert execute(tenant, run, guards.files, Write("PUT", f"/v1/files/{site}/prod/secret", TEXT, CREATE))


def test_an_earlier_lease_must_be_renewed_and_is_then_bound(tenant, put, site):
    tenant.set_rules()
    run = Run(tenant).acquire(f"file/{site}/**")
    tenant.set_rules(DENY_SECRETS)
    wait_until("the guard rejects the earlier grant", lambda: put(run, "dev/secret") == (503, "busy"))
    renew(run)
    assert put(run, "prod/secret") == HELD
    tenant.set_rules()
    renew(run)
    assert put(run, "prod/secret") == 200


@pytest.mark.matrix_except("*-exact")
@pytest.mark.parametrize("suffix", ["", "/**"], ids=["exact", "subtree"])
def test_when_delete_holds_only_deletions(tenant, guards, site, suffix):
    rule = {"scope": "notification-policy/*", "when": ["force", "delete"]}
    tenant.set_rules(rule | {"deny": True})
    resource, path = f"notification-policy/{site}", f"/v1/notification-policies/{site}"
    run, current = Run(tenant).acquire(resource + suffix), {"If-Match": '"1"'}
    create = Write("PUT", path, {"destinations": [], "severity": "low"}, CREATE)
    assert not execute(tenant, run, guards.policies, create)
    assert outcome(guards.policies.write("DELETE", path, run.lease["grant"], None, current)) == HELD
    assert outcome(run.try_claim(resource=resource, action="delete")) == FORBIDDEN
    tenant.set_rules(rule | {"approval": "per_operation"})
    renew(run)
    assert execute(tenant, run, guards.policies, Write("DELETE", path, None, current))


@pytest.mark.parametrize(("count", "omitted"), [(20, None), (200, ["other"])])
def test_a_grant_has_the_rules_outside_its_lease_while_they_fit_a_header(tenant, site, count, omitted):
    held = [{"scope": f"other/{'x' * 40}/{n}", "approval": "per_operation"} for n in range(count)]
    tenant.set_rules(*held, {"scope": "secret/**", "deny": True})
    grant = Run(tenant).acquire(f"file/{site}/**").lease["grant"]
    claims = jwt.decode(grant, options={"verify_signature": False})
    assert len(grant) < 8192 and claims["judges_rows"] and claims.get("omitted_rules") == omitted
    assert len(claims["rules"]) == (1 if omitted else count + 1) and claims["rules"][-1]["deny"]


def test_the_rust_guard_passes_a_pattern_to_postgresql(tenant, make_target):
    releases = make_target("releases")
    for scope, expected in (("release/*", HELD), ("release/*/*", 200)):
        tenant.set_rules({"scope": scope, "deny": True})
        assert (
            outcome(Run(tenant).acquire("release/prod-eu/**").deploy(releases, {"key": None}, None))
            == expected
        )
