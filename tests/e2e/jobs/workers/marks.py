"""The services and libraries with which a test runs."""

import pytest

from harness.selection import in_ci
from leases.python_client.senders import SENDERS

guard_only = pytest.mark.parametrize("kind", ["guard"])
protected_only = pytest.mark.parametrize("kind", ["protected"])
# For a scenario whose part at the gateway other scenarios in CI also cover.
guard_in_ci = pytest.mark.parametrize(
    "kind", ["guard", *(pytest.param(mode, marks=pytest.mark.long) for mode in ("explicit", "transparent"))]
)
gateway_only = pytest.mark.parametrize("kind", in_ci(["explicit", "transparent"], "explicit"))
with_reads = pytest.mark.usefixtures("reading")
each_library = pytest.mark.parametrize("library", in_ci(SENDERS, "httpx", "httpx2-async", "requests"))
