"""The discovery document. See docs/reference/x-ringfence.md."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from .._common.rejection import Json
from .._route.further import published_covers
from .startup import Endpoint


class ReadRoute(NamedTuple):
    """The templates of a GET route that is tagged with `etag`."""

    path: str
    resource: str | None


def discovery_document(writes: Iterable[tuple[str, str, Endpoint]], reads: Iterable[ReadRoute]) -> Json:
    """Describe the guarded routes, given the method, path template and endpoint of each."""
    tagged = [read for read in dict.fromkeys(reads) if read.resource]
    routes = []
    for method, path, endpoint in writes:
        route = {"method": method, "path": path, **endpoint.guard.describe(endpoint.route)}
        if endpoint.route.covers:
            route["covers"] = published_covers(endpoint.route, re.findall(r"{(\w+)", path))
        if paths := [read.path for read in tagged if read.resource == endpoint.route.resource]:
            route["read"] = path if path in paths else min(paths, key=len)
        routes.append(route)
    return {"routes": routes, "reads": [read._asdict() for read in tagged]}
