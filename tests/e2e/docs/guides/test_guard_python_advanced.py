"""The programs in docs/guides/guard-python-advanced.md."""

import json

import pytest

from docs.pages import blocks
from harness import wait_until
from harness.api import HTTP

from . import runs

pytestmark = pytest.mark.long


def post(guide, path, grant, key, headers=None, **body):
    return HTTP.post(
        guide.url() + path,
        headers={"Ringfence-Grant": grant, "Idempotency-Key": key} | (headers or {}),
        **body,
    )


@runs("form_app.py")
def test_form(guide):
    guide.serve("form_app.py", "uvicorn form_app:app --port 8080")
    path, language, form = "/v1/notes/a/comments", {"Content-Language": "de"}, {"text": "Hallo"}
    guide.write("POST", path, "note/a", language, data=form)
    grant = guide.cluster.run().acquire("note/a")["grant"]
    preview = post(guide, path, grant, "preview", language | {"Ringfence-Preview": "true"}, data=form)
    assert preview.json()["command"] == json.loads(blocks("guides/guard-python-advanced.md", "json")[0])
    assert guide.sql("TABLE comments") == "a|Hallo|de"


@runs("form_app.py", "provider.py", "payments_app.py", "resolve.py")
def test_payment_and_resolution(guide):
    guide.replace("ExternalEffect(30", "ExternalEffect(2")
    guide.replace(
        "    if cents > 100_000:", "    assert cents != 13, 'the call times out'\n    if cents > 100_000:"
    )
    guide.serve("payments_app.py", "uvicorn payments_app:app --port 8080")
    path = "/v1/orders/7/payments"
    assert guide.write("POST", path, "order/7", json={"cents": 500}).json() == {"charge": "ch_1"}
    grant = guide.cluster.run().acquire("order/7")["grant"]

    def pay(cents):
        return post(guide, path, grant, f"pay-{cents}", json={"cents": cents})

    assert [pay(200_000).headers.get("idempotency-replayed") for _ in range(2)] == [None, "true"]
    assert (pay(0).status_code, pay(13).status_code, pay(1).json()["error"]) == (400, 500, "outcome_unknown")
    pending = "SELECT 1 FROM ringfence.operations WHERE deadline_unix_ms > ringfence.now_of('{}')"
    wait_until("the deadline passes", lambda: not guide.sql(pending))
    guide.run("resolve.py")
    assert pay(1).json() == {"charge": "ch_2"}


@runs("wsgi_app.py", "reseed.py")
def test_own_server_and_reseeding(guide):
    run = guide.cluster.run()
    earlier = run.acquire("note/c")
    run.call("DELETE", f"/v1/leases/{earlier['id']}")
    guide.run("reseed.py")
    assert (
        guide.sql("SELECT string_agg(scope, ' ' ORDER BY scope) FROM ringfence.marks")
        == "note/** ops/restore order/**"
    )
    guide.serve("wsgi_app.py")
    assert guide.write("POST", "/likes/b", "note/b").json() == {"liked": True}
    assert post(guide, "/likes/c", earlier["grant"], "late").json()["error"] == "stale_fence"
