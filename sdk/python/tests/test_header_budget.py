"""A write's read positions give way to its grant and its statement."""

import httpx

from ringfence._request.header_budget import fit_headers, shorten

from .support import vectors


def test_shortened_positions_match_the_vectors():
    for case in vectors("header-budget"):
        assert shorten(case["header"], case["room"]) == case["shortened"], case


def test_only_headers_beyond_8_kib_are_changed():
    positions = ",".join(["E.1", *(f"row/{number}=E.2" for number in range(300))])
    headers = httpx.Headers({"Ringfence-Read-Position": positions, "Cookie": "c" * 9000})
    fit_headers(headers)
    assert headers["Ringfence-Read-Position"] == positions

    del headers["Cookie"]
    headers["Ringfence-Approval"] = "s" * 6000
    fit_headers(headers)
    assert 8170 < sum(len(f"{name}: {value}\r\n") for name, value in headers.items()) <= 8192
    assert headers["Ringfence-Read-Position"].endswith("row/299=E.2")
