"""The writes in the discovery documents of a real API server."""

import json

from gateway.real.apiserver import apiserver as apiserver

from .table import Request, assert_table, explain

READS = {"get", "list", "watch"}
JSON = "application/json"
VERBS = {
    "apply": ("PATCH", "application/apply-patch+yaml"),
    "create": ("POST", JSON),
    "delete": ("DELETE", JSON),
    "deletecollection": ("DELETE", JSON),
    "patch": ("PATCH", "application/merge-patch+json"),
    "update": ("PUT", JSON),
}


def request_of(root, resource, verb):
    kind, _, subresource = resource["name"].partition("/")
    has_name = subresource or verb not in ("create", "deletecollection")
    parts = (root, resource["namespaced"] and "namespaces/NS", kind, has_name and "NAME", subresource)
    method, media_type = VERBS[verb]
    body = "" if method == "DELETE" else json.dumps({"metadata": {"name": "NAME"}})
    return Request(method, "/".join(filter(None, parts)), body, {"content-type": media_type})


def writes(apiserver):
    # Other tests define custom resources.
    groups = [each for each in apiserver.get("/apis").json()["groups"] if not each["name"].endswith(".test")]
    roots = [f"/apis/{version['groupVersion']}" for group in groups for version in group["versions"]]
    for root in ("/api/v1", *roots):
        for resource in apiserver.get(root).json()["resources"]:
            verbs = set(resource["verbs"]) - READS
            # Discovery lists a server-side apply as a patch, although it can also create the object.
            for verb in verbs | ({"apply"} if {"create", "patch"} <= verbs else set()):
                yield f"{root}/{resource['name']} {verb}", request_of(root, resource, verb)


def test_every_write_is_in_the_table(apiserver, binaries, tmp_path):
    requests = dict(writes(apiserver))
    assert_table("kubernetes", explain(binaries, tmp_path, "kubernetes", requests))
