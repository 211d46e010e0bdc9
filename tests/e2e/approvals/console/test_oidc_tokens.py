"""A node accepts an ID token only if its provider signed it, for this client and this sign-in."""

import json
import time
from contextlib import closing

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from .oidc_mock import CLIENT, CLIENT_SECRET, KEY, Key, Site, encode, entry, hs256, token

PERSON = {"email": "a@example.test", "email_verified": True, "groups": ["on-call"]}
SIGNED_IN = ["approver:a@example.test"]
GROUPS = [entry("approver", group="on-call")]
OTHER, CURVE = Key("other"), Key("curve", "ES256")
LISTED = ["RS256", "ES256", "HS256", "none"]


@pytest.fixture(scope="module")
def site(tmp_path_factory, binaries):
    with closing(Site(tmp_path_factory.mktemp("tokens"), binaries, groups=GROUPS)) as site:
        yield site.start()


def public_key(encoding):
    return KEY.private.public_key().public_bytes(encoding, PublicFormat.SubjectPublicKeyInfo)


def altered(claims):
    header, _, signature = KEY.signer()({**claims, "groups": []}).split(".")
    return f"{header}.{encode(json.dumps(claims).encode())}.{signature}"


def unsigned(alg):
    return lambda claims: token({"alg": alg, "kid": KEY.kid}, claims, lambda _: b"")


VALID_SIGNATURES = {
    "RS256": {},
    "PS256": {"sign": KEY.signer(alg="PS256"), "keys": [KEY.jwk(alg="PS256")], "algorithms": ["PS256"]},
    "ES256": {"sign": CURVE.signer(), "keys": [KEY.jwk(), CURVE.jwk()], "algorithms": LISTED},
    "HS256 with the client secret": {"sign": hs256(CLIENT_SECRET.encode()), "algorithms": LISTED},
    "the second of two keys": {"keys": [OTHER.jwk(), KEY.jwk()]},
    "a key without alg and use": {"keys": [KEY.jwk(alg=None, use=None)]},
    "no kid and one key": {"sign": KEY.signer(kid=None), "keys": [KEY.jwk(kid=None)]},
    "no kid and one key of its type": {"sign": KEY.signer(kid=None), "keys": [CURVE.jwk(), KEY.jwk()]},
    "no kid and two possible keys": {"sign": KEY.signer(kid=None), "keys": [OTHER.jwk(), KEY.jwk()]},
    "beside a key of an unknown type": {"keys": [{"kty": "future", "kid": "next"}, KEY.jwk()]},
}


@pytest.mark.parametrize("case", VALID_SIGNATURES)
def test_a_valid_signature_is_accepted(site, case):
    outcome = site.sign_in(PERSON, **VALID_SIGNATURES[case])
    assert outcome.principals == SIGNED_IN, outcome.log


INVALID_SIGNATURES = {
    "an unpublished key": {"sign": OTHER.signer()},
    "an unpublished key with a published kid": {"sign": OTHER.signer(kid=KEY.kid)},
    "an unpublished key in the header": {"sign": OTHER.signer(kid=None, jwk=OTHER.jwk())},
    "the kid of another key": {"sign": OTHER.signer(kid=KEY.kid), "keys": [KEY.jwk(), OTHER.jwk()]},
    "no kid and neither of two keys": {"sign": OTHER.signer(kid=None), "keys": [KEY.jwk(), CURVE.jwk()]},
    "no keys": {"keys": []},
    "an encryption key": {"keys": [KEY.jwk(use="enc", alg=None)]},
    "altered claims": {"sign": altered},
    "an empty signature": {"sign": unsigned("RS256")},
    "an ES256 signature of zeros": {
        "sign": lambda claims: token({"alg": "ES256", "kid": CURVE.kid}, claims, lambda _: bytes(64)),
        "keys": [CURVE.jwk()],
        "algorithms": LISTED,
    },
    "alg none": {"sign": unsigned("none")},
    "alg none, which the provider lists": {"sign": unsigned("none"), "algorithms": LISTED},
    "HS256 with the public key as PEM": {
        "sign": hs256(public_key(Encoding.PEM), KEY.kid),
        "algorithms": LISTED,
    },
    "HS256 with the public key as DER": {
        "sign": hs256(public_key(Encoding.DER), KEY.kid),
        "algorithms": LISTED,
    },
    "HS256 with an empty secret": {"sign": hs256(b""), "algorithms": LISTED},
    "HS256 with a published secret": {
        "sign": hs256(b"published", "shared"),
        "keys": [{"kty": "oct", "kid": "shared", "k": encode(b"published")}],
        "algorithms": LISTED,
    },
    "HS256, which the provider does not list": {"sign": hs256(CLIENT_SECRET.encode())},
    "ES256, which the provider does not list": {"sign": CURVE.signer(), "keys": [KEY.jwk(), CURVE.jwk()]},
    "not a JWT": {"sign": lambda _: "opaque"},
}


@pytest.mark.parametrize("case", INVALID_SIGNATURES)
def test_an_invalid_signature_is_rejected(site, case):
    assert site.sign_in(PERSON, **INVALID_SIGNATURES[case]).error == "invalid_response"


@pytest.mark.parametrize("error", ["invalid_client", "unauthorized_client"])
def test_a_rejected_client_names_its_settings(site, monkeypatch, error):
    monkeypatch.setattr(site.provider, "redeem", lambda _: (401, {"error": error}))
    log = site.sign_in(PERSON).log
    assert all(word in log for word in [error, "oidc.client_id", "oidc.client_secret_file"]), log


def test_a_public_client_has_no_secret_that_could_sign(tmp_path, binaries):
    with closing(Site(tmp_path, binaries, client_secret_file=None, groups=GROUPS)) as site:
        assert site.start().sign_in(PERSON, algorithms=LISTED).principals == SIGNED_IN
        assert site.sign_in(PERSON, sign=hs256(b""), algorithms=LISTED).error == "invalid_response"


@pytest.mark.parametrize(
    "changes",
    [
        {"iss": "https://other.example.test"},
        {"iss": None},
        {"aud": "other"},
        {"aud": "other", "azp": CLIENT},
        {"aud": []},
        {"aud": None},
        {"aud": [CLIENT, 7]},
        {"azp": "other"},
        {"azp": ["other"]},
        {"nonce": "other"},
        {"nonce": ""},
        {"nonce": None},
        {"exp": None},
        {"exp": 1_000_000_000},
        {"exp": "never"},
        {"sub": None},
    ],
    ids=json.dumps,
)
def test_a_wrong_or_missing_claim_is_rejected(site, changes):
    assert site.sign_in(PERSON | changes).error == "invalid_response"


@pytest.mark.parametrize("suffix", ["/", "/other", "0"])
def test_the_issuer_must_match_exactly(site, suffix):
    assert site.sign_in(PERSON | {"iss": site.provider.issuer + suffix}).error == "invalid_response"


def test_a_token_that_expired_minutes_ago_is_rejected(site):
    assert site.sign_in(PERSON | {"exp": int(time.time()) - 600}).error == "invalid_response"


def test_the_nonce_of_an_earlier_sign_in_is_rejected(site):
    assert site.sign_in(PERSON).principals == SIGNED_IN
    assert site.sign_in(PERSON | {"nonce": site.provider.request["nonce"]}).error == "invalid_response"


@pytest.mark.parametrize("changes", [{"aud": [CLIENT]}, {"azp": CLIENT}, {"exp": 4e9 + 0.5}], ids=json.dumps)
def test_other_valid_forms_of_a_claim_are_accepted(site, changes):
    assert site.sign_in(PERSON | changes).principals == SIGNED_IN


@pytest.mark.parametrize("subject", ["other", None])
def test_userinfo_about_another_person_is_rejected(site, subject):
    assert site.sign_in(userinfo=PERSON).principals == SIGNED_IN
    outcome = site.sign_in(userinfo=PERSON | {"sub": subject})
    assert outcome.error in ("invalid_response", "provider_unavailable")


def test_a_second_audience_is_rejected_until_it_is_trusted(site, tmp_path, binaries):
    shared = PERSON | {"aud": [CLIENT, "project-7"], "azp": CLIENT}
    outcome = site.sign_in(shared)
    assert outcome.error == "invalid_response"
    assert "oidc.trusted_audiences" in outcome.log and "project-7" in outcome.log

    with closing(Site(tmp_path, binaries, groups=GROUPS, trusted_audiences=["project-7"])) as trusting:
        assert trusting.start().sign_in(shared).principals == SIGNED_IN
        for changes in ({"aud": "project-7"}, {"azp": "project-7"}, {"aud": [CLIENT, "project-7", "other"]}):
            assert trusting.sign_in(shared | changes).error == "invalid_response", changes


@pytest.mark.parametrize(
    "fields",
    [{"expires_in": "3599"}, {"expires_in": 3599.5}, {"scope": ["openid"]}, {"token_type": None}],
    ids=str,
)
def test_a_token_response_may_have_nonstandard_types(site, fields):
    outcome = site.sign_in(PERSON, token_response=fields)
    assert outcome.principals == SIGNED_IN, outcome.log
    assert site.sign_in(PERSON, token_response=fields, sign=OTHER.signer()).error
