"""The error reference, from a node's `/problems` pages."""

import html
from collections import defaultdict
from collections.abc import Iterator

from harness.api import HTTP

from .markdown import table
from .rust import capture

INTRODUCTION = """\
# Errors

The [HTTP API](http-api.md) and the guard return errors as `application/problem+json`. Match on the `error`
code, not on the text. *Retry* says whether the request can be retried unchanged. Every node also serves these
descriptions at `/problems/{error}`."""


def render(url: str) -> Iterator[str]:
    schemas = HTTP.get(f"{url}/openapi.json").raise_for_status().json()["components"]["schemas"]
    by_status = defaultdict(list)
    for code in sorted(schemas["ErrorCode"]["enum"]):
        page = HTTP.get(f"{url}/problems/{code}").raise_for_status().text
        title, advice = (html.unescape(capture(f"<{tag}>(.+)</{tag}>", page)) for tag in ("h1", "p"))
        status, category, retry = (
            capture(rf"<dt>{term}</dt><dd>(\w+)", page) for term in ("status", "category", "retryable")
        )
        by_status[status].append([f"`{code}`", f"`{category}`", retry, title, advice])
    yield INTRODUCTION
    for status, rows in sorted(by_status.items()):
        yield f"## HTTP {status}"
        yield table(["Code", "Category", "Retry", "Meaning", "Next step"], rows)
