"""The guard publishes, and `adoption` reads, what reference/x-ringfence.md specifies."""

import json

from .pages import blocks

DOCUMENT = json.loads(blocks("reference/x-ringfence.md", "json")[0])
[(PATH, ITEM)] = DOCUMENT["paths"].items()
DECLARATION = ITEM["put"]["x-ringfence"]


def test_guard_publishes_the_declaration(cluster, service):
    routes = service.get("/.well-known/ringfence-guard").json()["routes"]
    # This route's action depends on the request. conformance/test_contract.py covers declared ones.
    common = {name: it for name, it in DECLARATION.items() if name not in ("action", "versioned", "creates")}
    assert {**common, "method": "PUT", "path": PATH} in routes
    grant = cluster.run().acquire(DECLARATION["resource"].format(id="a"))["grant"]
    policy = {"destinations": [], "severity": "low"}
    created, conflict = (
        service.write("PUT", PATH.format(id="a"), grant, policy, {"If-None-Match": "*"}) for _ in range(2)
    )
    assert created.headers["Ringfence-Retry"] == f"same-key; for_ms={DECLARATION['retry']['for_ms']}"
    assert conflict.json()["resolver"] == DECLARATION["conflicts"]


def test_adoption_reads_both_documents(tmp_path, binaries):
    openapi, discovery = tmp_path / "openapi.json", tmp_path / "discovery.json"
    paths = {PATH: {**ITEM, "get": {}, "post": {}, "patch": {}}}
    openapi.write_text(json.dumps({"servers": [{"url": "/api"}], "paths": paths}))
    route = {**DECLARATION, "retry": "never", "path": "/api" + PATH.format(id="{other}")}
    routes = [{**route, "method": method} for method in ("PUT", "PATCH", "DELETE")]
    discovery.write_text(json.dumps({"routes": routes}))
    result = binaries.cli("adoption", openapi, "--discovery", discovery, "--output", "json", check=False)
    writes = json.loads(result.stdout)["writes"]
    assert {write["method"]: (write["standing"], write["retry_for_ms"]) for write in writes} == {
        "PUT": ("guarded", DECLARATION["retry"]["for_ms"]),
        "PATCH": ("guarded", None),
        "POST": ("unguarded", None),
        "DELETE": ("undocumented", None),
    }
