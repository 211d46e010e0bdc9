"""Recognizes credentials by their names. All guards share the lists in sdk/vectors/credentials.json."""

import json
import re

# Unlike these, a name such as `next_page_token` or `idempotency_key` is not that of a secret.
NAMES = ("token",)
ENDINGS = (
    "accesskey",
    "accesstoken",
    "apikey",
    "apitoken",
    "authtoken",
    "bearertoken",
    "invitetoken",
    "passphrase",
    "passwd",
    "password",
    "password1",
    "password2",
    "passwordagain",
    "passwordconfirm",
    "passwordconfirmation",
    "passwordrepeat",
    "privatekey",
    "refreshtoken",
    "resettoken",
    "secret",
    "secretkey",
    "sessionkey",
    "sessiontoken",
)
HEADER_WORDS = ("auth", "authorization", "cookie", "key", "password", "secret", "signature", "token")


def has_credential(body: bytes) -> bool:
    """Return whether a JSON body has a credential at any depth."""
    members: list[tuple[str, object]] = []

    def collect(pairs: list[tuple[str, object]]) -> object:
        members.extend(pairs)
        return pairs

    try:
        json.loads(body, object_pairs_hook=collect)
    except (ValueError, RecursionError):
        return False
    return any(is_credential(name, value) for name, value in members)


def is_credential(name: str, value: object) -> bool:
    # A member such as `"has_password": true` reveals nothing.
    return not (value is None or isinstance(value, bool) or value == "") and is_credential_name(name)


def is_credential_name(name: str) -> bool:
    folded = re.sub("[^A-Za-z0-9]", "", name).lower()
    return folded in NAMES or folded.endswith(ENDINGS)


def is_credential_header(name: str) -> bool:
    return is_credential_name(name) or any(
        word.endswith(HEADER_WORDS) for word in re.split("[-_]", name.lower())
    )
