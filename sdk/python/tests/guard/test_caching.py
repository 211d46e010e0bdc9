"""The headers that keep a cache from mixing the reads of people and agents."""

import pytest
from starlette.datastructures import MutableHeaders

from ringfence.guard._protection.caching import limit_caching

OWN = "Ringfence-Read, Want-Ringfence-Read-Position"


def limited(*pairs):
    headers = MutableHeaders(raw=[(name.encode(), value.encode()) for name, value in pairs])
    limit_caching(headers)
    limit_caching(headers)  # A decorator and the middleware can both see a response.
    return dict(headers) if len(headers) == len(dict(headers)) else None


def test_a_persons_read_keeps_its_lifetime_and_gets_one_vary_line():
    headers = limited(("vary", "Cookie"), ("vary", "Origin"), ("cache-control", "max-age=60"))
    assert headers == {"vary": f"Cookie, Origin, {OWN}", "cache-control": "max-age=60"}
    assert limited(("vary", "*")) == {"vary": "*"}


@pytest.mark.parametrize("name", ["ringfence-read-position", "ringfence-version"])
def test_an_agents_read_is_never_stored(name):
    headers = limited((name, "1"), ("cache-control", "max-age=60"), ("x-accel-expires", "60"))
    assert headers == {name: "1", "vary": OWN, "cache-control": "no-store, no-transform"}
