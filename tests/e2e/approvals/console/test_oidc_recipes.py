"""Each recipe of the manual works with the claims that its provider typically sends.

The mock replaces the issuer's host, so rules that depend on that host do not apply here.
"""

import tomllib
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from docs.pages import blocks
from harness import REPOSITORY

from .oidc_mock import KEY, Key, Site

ALICE = "alice@example.com"
ADDRESS = {"email": ALICE, "email_verified": True}
APPROVER = [f"approver:{ALICE}"]


def example(provider):
    return (REPOSITORY / f"examples/sso/{provider}.toml").read_text()


@pytest.fixture
def recipe(tmp_path, binaries, cleanup):
    def start(text):
        settings = tomllib.loads(text)["oidc"]
        site = Site(tmp_path, binaries, urlsplit(settings.pop("issuer")).path, **settings)
        return cleanup.enter_context(closing(site)).start()

    return start


def test_entra_sends_app_roles_and_keys_without_an_algorithm(recipe):
    site = recipe(example("entra"))
    claims = {"ver": "2.0", "tid": "DIRECTORY_ID", "oid": "0a1b", "nbf": 1_700_000_000, "rh": "0.AR"}
    claims |= {"preferred_username": ALICE, "email": "unchecked@other.test"}
    keys = [KEY.jwk(alg=None, x5t=KEY.kid, issuer=site.provider.issuer, cloud_instance_name="cloud.test")]
    assert site.sign_in(claims | {"roles": ["Approver"]}, keys=keys).principals == APPROVER
    assert site.sign_in(claims, userinfo={"name": "Alice"}, keys=keys).error == "no_role"


def test_okta_sends_groups_in_userinfo_for_an_imported_person(recipe):
    site = recipe(example("okta"))
    claims = {
        "ver": 1,
        "jti": "ID.1",
        "idp": "00o1",
        "amr": ["pwd"],
        "email": ALICE,
        "preferred_username": ALICE,
    }
    userinfo = ADDRESS | {
        "email_verified": False,
        "locale": "en_US",
        "groups": ["Everyone", "release-managers"],
    }
    assert site.sign_in(claims, userinfo=userinfo).principals == APPROVER
    assert "groups" in site.provider.request["scope"].split()


def test_google_sends_no_groups(recipe):
    site = recipe(example("google"))
    claims = ADDRESS | {"azp": "CLIENT_ID", "hd": "example.com"}
    assert site.sign_in(claims, userinfo=ADDRESS).principals == [*APPROVER, f"auditor:{ALICE}"]
    assert site.sign_in(claims | {"email": "bob@example.com"}).principals == ["auditor:bob@example.com"]
    assert site.sign_in(claims | {"email": "bob@other.test", "hd": None}).error == "no_role"


def test_keycloak_sends_group_paths_and_publishes_an_encryption_key(recipe):
    site = recipe(*blocks("operating/sso.md", "toml"))
    claims = ADDRESS | {
        "typ": "ID",
        "azp": "ringfence",
        "acr": "1",
        "sid": "5e",
        "groups": ["/release-managers"],
    }
    keys = [Key("encryption").jwk(use="enc", alg="RSA-OAEP"), KEY.jwk()]
    algorithms = ["PS384", "EdDSA", "ES512", "HS256", "RS256"]
    assert site.sign_in(claims, keys=keys, algorithms=algorithms).principals == APPROVER
    assert site.sign_in(claims | {"email_verified": False}).error == "no_name"


def test_auth0_sends_a_namespaced_claim_and_its_issuer_ends_with_a_slash(recipe):
    site = recipe(example("auth0"))
    claims = ADDRESS | {"sub": "auth0|65f1", "updated_at": "2025-03-01T09:30:00.123Z"}
    claims |= {"https://example.com/roles": ["release-managers"]}
    assert site.provider.issuer.endswith("/")
    assert site.sign_in(claims, algorithms=["HS256", "RS256", "PS256"]).principals == APPROVER


def test_zitadel_sends_the_project_as_an_audience_and_roles_as_an_object(recipe):
    site = recipe(example("zitadel"))
    claims = {
        "aud": ["CLIENT_ID", "PROJECT_ID"],
        "azp": "CLIENT_ID",
        "client_id": "CLIENT_ID",
        "amr": ["pwd"],
    }
    roles = {"urn:zitadel:iam:org:project:roles": {"release-managers": {"2718": "org.example.test"}}}
    assert site.sign_in(claims, userinfo=ADDRESS | roles).principals == APPROVER
