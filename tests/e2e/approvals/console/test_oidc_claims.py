"""Claims select a name and roles, and the log explains each rejection."""

import json
from contextlib import closing

import httpx
import pytest

from .oidc_mock import Script, Site, entry
from .oidc_provider import Visitor

GROUPS = [
    entry("approver", group="on-call"),
    entry("admin", email="Kim@example.test"),
    entry("auditor", domain="Example.test"),
]
ON_CALL = {"groups": ["on-call"]}
ADDRESS = {"email": "a@example.test"}
VERIFIED = {"email_verified": True}
UNVERIFIED = {"email_verified": False}


@pytest.fixture(scope="module")
def by_group(tmp_path_factory, binaries):
    """A node with the default claims."""
    with closing(Site(tmp_path_factory.mktemp("by-group"), binaries, groups=GROUPS[:1])) as site:
        yield site.start()


@pytest.fixture(scope="module")
def by_address(tmp_path_factory, binaries):
    """A node on which the address selects roles, but is not the name."""
    directory = tmp_path_factory.mktemp("by-address")
    with closing(Site(directory, binaries, name_claim="sub", groups=GROUPS)) as site:
        yield site.start()


@pytest.fixture
def make_site(tmp_path, binaries, cleanup):
    return lambda **settings: cleanup.enter_context(closing(Site(tmp_path, binaries, **settings)))


def roles(outcome):
    assert outcome.error in (None, "no_role"), outcome.log
    return [principal.partition(":")[0] for principal in outcome.principals]


@pytest.mark.parametrize(
    ("groups", "expected"),
    [
        (["staff", 7, "on-call"], ["approver"]),
        ("on-call", ["approver"]),
        ({"staff": {}, "on-call": {"31": "example.test"}}, ["approver"]),
        ({"staff": {"on-call": "on-call"}, "other": "on-call"}, []),
        ("on-call-trainees", []),
        (True, []),
    ],
    ids=json.dumps,
)
def test_groups_are_a_list_a_string_or_the_keys_of_an_object(by_group, groups, expected):
    assert roles(by_group.sign_in(ADDRESS | {"groups": groups})) == expected


@pytest.mark.matrix
@pytest.mark.parametrize("source", ["id_token", "userinfo"])
@pytest.mark.parametrize(
    "unused",
    [
        {"updated_at": "1760000000"},
        {"name": 7, "address": "1 Main Street", "locale": ["en"], "phone_number_verified": "yes"},
        {"auth_time": "today", "amr": "pwd", "acr": 1, "picture": {}, "birthdate": 1990},
    ],
    ids=lambda claims: next(iter(claims)),
)
def test_the_type_of_an_unused_claim_does_not_matter(by_group, source, unused):
    outcome = by_group.sign_in(**{source: ADDRESS | VERIFIED | ON_CALL | unused})
    assert outcome.principals == ["approver:a@example.test"], outcome.log


def test_the_id_token_takes_precedence_over_userinfo(by_group):
    other = {"email": "b@example.test"} | VERIFIED
    outcome = by_group.sign_in(ADDRESS | VERIFIED, userinfo=other | ON_CALL)
    assert outcome.principals == ["approver:a@example.test"]
    assert roles(by_group.sign_in({"groups": ["staff"]}, userinfo=other | ON_CALL)) == []


@pytest.mark.parametrize("marker", ["_claim_names", "hasgroups"])
def test_omitted_groups_are_logged_as_overage(by_group, marker):
    sources = {"src1": {"endpoint": f"{by_group.provider.origin}/directory"}}
    markers = {
        "_claim_names": {"_claim_names": {"groups": "src1"}, "_claim_sources": sources},
        "hasgroups": {"hasgroups": True},
    }
    outcome = by_group.sign_in(ADDRESS | markers[marker])
    assert outcome.error == "no_role"
    assert "overage" in outcome.log and "groups_claim" in outcome.log


@pytest.mark.matrix
def test_overage_does_not_prevent_a_match_by_address(by_address):
    assert roles(by_address.sign_in(ADDRESS | VERIFIED | {"hasgroups": True})) == ["auditor"]


@pytest.mark.parametrize(
    ("claims", "code", "setting"),
    [(ADDRESS, "no_role", "oidc.groups_claim"), (ON_CALL, "no_name", "oidc.name_claim")],
)
def test_a_missing_claim_is_logged_with_its_setting_and_the_received_names(by_group, claims, code, setting):
    outcome = by_group.sign_in(claims | {"teams": ["private"]}, userinfo={"mailbox": "private"})
    assert outcome.error == code
    assert all(text in outcome.log for text in (setting, "teams", "mailbox")), outcome.log
    assert "private" not in outcome.log


def test_the_description_of_an_error_is_logged_as_escaped_text(by_group):
    error = {"error": "invalid_scope", "error_description": "E42: no such scope\nsecond line\x1b[2J"}
    outcome = by_group.sign_in(error=error)
    assert outcome.error == "denied"
    assert all(text in outcome.log for text in ("invalid_scope", "E42: no such scope", "second line"))
    assert "\x1b" not in outcome.log


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("kim@example.test", ["admin", "auditor"]),
        ("KIM@EXAMPLE.TEST", ["admin", "auditor"]),
        ("kim+other@example.test", ["auditor"]),
        # Unicode's lower case of the Kelvin sign is "k".
        ("\N{KELVIN SIGN}im@example.test", ["auditor"]),
        ("kim@sub.example.test", []),
        ("kim@other-example.test", []),
        ("kim@example.test.other.test", []),
        ("kim@example.test@other.test", []),
        ("example.test", []),
    ],
)
def test_a_verified_address_matches_exactly_but_in_any_case(by_address, address, expected):
    assert roles(by_address.sign_in({"email": address} | VERIFIED)) == expected


@pytest.mark.parametrize(
    ("id_token", "userinfo"),
    [
        (ADDRESS | {"email_verified": "true"}, {}),
        (ADDRESS | {"xms_edov": True}, {}),
        (ADDRESS | {"xms_edov": "true"}, {}),
        ({}, ADDRESS | VERIFIED),
        (ADDRESS, ADDRESS | VERIFIED),
        (ADDRESS | {"groups": []}, ADDRESS | VERIFIED),
    ],
    ids=json.dumps,
)
def test_an_address_is_verified_by_a_flag_in_its_own_source(by_address, id_token, userinfo):
    assert roles(by_address.sign_in(id_token, userinfo=userinfo)) == ["auditor"]


@pytest.mark.parametrize(
    ("id_token", "userinfo"),
    [
        (ADDRESS, {}),
        (ADDRESS | UNVERIFIED, {}),
        (ADDRESS | {"email_verified": "false"}, {}),
        (ADDRESS | {"xms_edov": False}, {}),
        ({}, ADDRESS | UNVERIFIED),
        (ADDRESS, VERIFIED),
        (VERIFIED, ADDRESS),
        (VERIFIED, ADDRESS | UNVERIFIED),
        (ADDRESS, {"email": "a@other.test"} | VERIFIED),
        ({"email": "a@other.test"} | VERIFIED, ADDRESS),
        ({"groups": ["kim@example.test", "Kim@example.test", "Example.test"]}, {}),
    ],
    ids=json.dumps,
)
def test_an_unverified_address_grants_no_role(by_address, id_token, userinfo):
    assert roles(by_address.sign_in(id_token, userinfo=userinfo)) == []


def test_groups_and_addresses_add_up_and_groups_need_no_verified_address(by_address):
    assert roles(by_address.sign_in(ADDRESS | VERIFIED, userinfo=ON_CALL)) == ["approver", "auditor"]
    assert roles(by_address.sign_in(ADDRESS | UNVERIFIED | ON_CALL)) == ["approver"]


UNVERIFIED_SOURCES = [
    (ADDRESS | {"xms_edov": False}, {}),
    (ADDRESS | UNVERIFIED, {}),
    (ADDRESS | {"email_verified": "false"}, {}),
    ({}, ADDRESS | UNVERIFIED),
    (VERIFIED, ADDRESS | UNVERIFIED),
]


@pytest.mark.parametrize(("id_token", "userinfo"), UNVERIFIED_SOURCES, ids=json.dumps)
def test_an_unverified_address_is_not_a_name(by_group, id_token, userinfo):
    assert by_group.sign_in(id_token | ON_CALL, userinfo=userinfo).error == "no_name"


def test_an_unverified_address_is_not_a_group(make_site):
    groups = [entry("admin", group=ADDRESS["email"])]
    site = make_site(name_claim="sub", groups_claim="email", groups=groups).start()
    assert roles(site.sign_in(ADDRESS | VERIFIED)) == roles(site.sign_in(ADDRESS)) == ["admin"]
    for id_token, userinfo in UNVERIFIED_SOURCES:
        outcome = site.sign_in(id_token, userinfo=userinfo)
        assert outcome.principals == [] and "verified" in outcome.log, (id_token, userinfo)


@pytest.mark.parametrize(
    "selector",
    [{}, {"group": "sre", "domain": "example.test"}, {"email": "a@example.test", "domain": "example.test"}],
    ids=json.dumps,
)
def test_an_entry_needs_exactly_one_selector(make_site, selector):
    message = make_site(groups=[entry("admin", **selector)]).node.startup_error()
    assert all(text in message for text in ("oidc.groups", "email", "domain")), message


@pytest.mark.matrix_except("prefixed")
@pytest.mark.parametrize("begin", ["/ops/ringfence", ""], ids=["prefixed", "bare"])
def test_sign_in_stays_under_the_path_prefix(make_site, cleanup, begin):
    site = make_site(groups=GROUPS[:1])
    console = site.node.config["console.url"] = f"{site.node.url}/ops/ringfence"
    site.start().provider.script = Script(ADDRESS | ON_CALL)
    visitor = cleanup.enter_context(closing(Visitor(site.node.url + begin)))

    assert visitor.sign_in("person", next="/ui/leases?q=a") == f"{console}/ui/leases?q=a"

    assert site.provider.request["redirect_uri"] == f"{console}/ui/auth/callback"
    assert {cookie.path for cookie in visitor.http.cookies.jar} == {"/ops/ringfence/ui"}
    assert visitor.sign_in("person", next="https://other.test/ui") == f"{console}/ui"
    visitor.console = console
    assert visitor.session["principals"] == ["approver:a@example.test"]

    site.provider.script = Script(error={"error": "access_denied"})
    failed = httpx.URL(f"{console}/ui/sign-in", params={"error": "denied", "next": "/ui/leases"})
    assert visitor.sign_in("person", next="/ui/leases") == failed
