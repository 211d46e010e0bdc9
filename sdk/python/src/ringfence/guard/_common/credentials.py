"""Recognizes credentials by their names. All guards share the lists in sdk/vectors/credentials.json."""

import json
import re

# Unlike these, a name such as `next_page_token` or `idempotency_key` is not that of a secret.
NAMES = ("token",)
ENDINGS = (
    "accesstoken",
    "apikey",
    "apitoken",
    "authtoken",
    "bearertoken",
    "passphrase",
    "passwd",
    "password",
    "privatekey",
    "refreshtoken",
    "secret",
    "secretaccesskey",
    "secretkey",
    "sessionkey",
    "sessiontoken",
)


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
    return any(_is_credential(name, value) for name, value in members)


def _is_credential(name: str, value: object) -> bool:
    # A member such as `"has_password": true` reveals nothing.
    if value is None or isinstance(value, bool) or value == "":
        return False
    folded = re.sub("[^A-Za-z0-9]", "", name).lower()
    return folded in NAMES or folded.endswith(ENDINGS)
