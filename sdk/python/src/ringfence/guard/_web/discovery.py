"""The discovery document. See docs/reference/x-ringfence.md."""

import re
from collections.abc import Iterable
from typing import NamedTuple

import psycopg

from ..._common.log import guard_log as log
from .._common.rejection import Json
from .._route.further import published_covers
from .screening import one_per_guard
from .startup import Endpoint, Identify

_TEMPLATES = "SELECT unnest(families) FROM ringfence.describe_database(with_families => true)"


class ReadRoute(NamedTuple):
    """The templates of a GET route that is tagged with `etag`."""

    path: str
    resource: str | None


def discovery_document(
    writes: Iterable[tuple[str, str, Endpoint]], reads: Iterable[ReadRoute], identify: Identify
) -> Json:
    """Describe the routes, and the protected tables, which a rule can name even without a route. Blocks."""
    writes = list(writes)
    document = describe_routes(writes, reads)
    if protected := one_per_guard(endpoint for _, _, endpoint in writes if endpoint.route.protected):
        # The path needs no login, so other callers must not learn the names.
        document["tables"] = _tables(protected) if _is_agent(protected, identify) else None
    return document


def _is_agent(endpoints: Iterable[Endpoint], identify: Identify) -> bool:
    try:
        return all(identify(endpoint) for endpoint in endpoints if endpoint.is_shared)
    except Exception as error:
        log.debug("discovery lists no tables, because `agent` raised %s", type(error).__name__)
        return False


def _tables(endpoints: Iterable[Endpoint]) -> list[str] | None:
    try:
        return sorted({name for each in endpoints for (name,) in each.guard._readers.rows(_TEMPLATES)})
    except psycopg.Error as error:
        log.warning("failed to list the protected tables: %r", error)
        return None


def describe_routes(writes: Iterable[tuple[str, str, Endpoint]], reads: Iterable[ReadRoute]) -> Json:
    """Describe the guarded routes, given the method, path template and endpoint of each."""
    tagged = [read for read in dict.fromkeys(reads) if read.resource]
    routes = []
    for method, path, endpoint in writes:
        for declared in endpoint.routes(method):
            route = {"method": method, "path": path, **endpoint.describe(declared)}
            if declared.covers:
                route["covers"] = published_covers(declared, re.findall(r"{(\w+)", path))
            if paths := [read.path for read in tagged if read.resource == declared.resource]:
                route["read"] = path if path in paths else min(paths, key=len)
            routes.append(route)
    return {"routes": routes, "reads": [read._asdict() for read in tagged]}
