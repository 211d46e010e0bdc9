"""The guards agree on the headers and keys that need a declaration."""

import json
from pathlib import Path

from ringfence.guard._common.credentials import HEADER_WORDS, is_credential_header
from ringfence.guard._common.spellings import is_unusual
from ringfence.guard._route import headers

from ..support import vectors

VECTORS = Path(__file__).parents[3] / "vectors"


def test_headers_match_the_vectors():
    file = json.loads((VECTORS / "headers.json").read_bytes())
    for name in ("names", "prefixes", "purposes", "kinds"):
        assert getattr(headers, name.upper()) == file[name]
    assert list(HEADER_WORDS) == json.loads((VECTORS / "credentials.json").read_bytes())["header_words"]
    for case in file["cases"]:
        name = case["name"]
        assert (headers.may_vary(name), is_credential_header(name)) == (
            case["may_vary"],
            case["is_credential"],
        )


def test_spellings_match_the_vectors():
    for case in vectors("spellings"):
        assert is_unusual(case["key"]) == case["is_unusual"], case
