"""Recognizes credentials by their names. All guards share the lists in sdk/vectors/credentials.json."""

import json
import re
from collections.abc import Callable

ENDINGS = (
    "accesskey",
    "apikey",
    "apikeyhash",
    "passphrase",
    "passwd",
    "passwdhash",
    "password",
    "password1",
    "password2",
    "passwordagain",
    "passwordconfirm",
    "passwordconfirmation",
    "passworddigest",
    "passwordhash",
    "passwordrepeat",
    "passwordsalt",
    "privatekey",
    "pwdhash",
    "pwhash",
    "secret",
    "secrethash",
    "secretkey",
    "sessionkey",
    "token",
    "tokendigest",
    "tokenhash",
)
# The exceptions: tokens that name a position in a list or identify a request, and give no access.
PUBLIC_ENDINGS = (
    "backwardtoken",
    "clientrequesttoken",
    "continuationtoken",
    "continuetoken",
    "cursortoken",
    "deltatoken",
    "fencingtoken",
    "forwardtoken",
    "idempotencytoken",
    "nexttoken",
    "pagetoken",
    "paginationtoken",
    "pagingtoken",
    "previoustoken",
    "prevtoken",
    "resumetoken",
    "skiptoken",
    "startingtoken",
    "starttoken",
    "synctoken",
)
HEADER_WORDS = ("auth", "authorization", "cookie", "key", "password", "secret", "signature", "token")

NameTest = Callable[[str], bool]


def fold(name: str) -> str:
    return re.sub("[^A-Za-z0-9]", "", name).lower()


def is_credential_name(name: str) -> bool:
    folded = fold(name)
    return folded.endswith(ENDINGS) and not folded.endswith(PUBLIC_ENDINGS)


def has_credential(body: bytes, is_listed: NameTest = is_credential_name) -> bool:
    """Return whether a JSON body has a credential at any depth."""
    members: list[tuple[str, object]] = []

    def collect(pairs: list[tuple[str, object]]) -> object:
        members.extend(pairs)
        return pairs

    try:
        json.loads(body, object_pairs_hook=collect)
    except (ValueError, RecursionError):
        return False
    return any(is_credential(name, value, is_listed) for name, value in members)


def is_credential(name: str, value: object, is_listed: NameTest) -> bool:
    # A member such as `"has_password": true` reveals nothing.
    return not (value is None or isinstance(value, bool) or value == "") and is_listed(name)


def is_credential_header(name: str) -> bool:
    return is_credential_name(name) or any(
        word.endswith(HEADER_WORDS) for word in re.split("[-_]", name.lower())
    )
