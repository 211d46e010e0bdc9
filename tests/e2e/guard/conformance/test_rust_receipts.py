"""The Rust guard delivers receipts in batches."""

import base64
import json

import pytest

from harness import wait_until

from .database import query
from .deployment import RUST, Note

SIGNED, UNSIGNED = "ringfence/receipts", "ringfence/receipts/2"
POST = """INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body)
    SELECT cluster, 'default', %s, '', body FROM ringfence.lives, unnest(%s::text[]) AS body"""


@pytest.mark.matrix
@pytest.mark.parametrize("deployment", [RUST], indirect=True)
@pytest.mark.parametrize("is_too_large", [False, True])
def test_every_valid_receipt_is_delivered_and_the_others_are_set_aside(deployment, is_too_large):
    dsn, lease = deployment.database.dsn, deployment.acquire("a")
    note = deployment.write(lease, Note("a"))
    deployment.wait_idle()

    receipt = {"stage": "completed", "resource": "note/b"}
    claims = receipt | {"action": "edit", "run": "run_" + "0" * 26, "lease": lease["id"], "fence": 1}
    claims |= {"fingerprint": "sha256:0", "changed_fields": []}
    token = f"e30.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.AA"
    # The node refuses a whole batch that is too large, as one without that route does.
    invalid = receipt | {"body": "x" * (300_000 if is_too_large else 1)}
    query(dsn, POST, SIGNED, [token, "malformed"])
    query(dsn, POST, UNSIGNED, [json.dumps(each) for each in [receipt, invalid, *[receipt] * 298]])

    deployment.write(lease, note)
    topics = "SELECT topic FROM ringfence.outbox"
    wait_until("the outbox is drained", lambda: query(dsn, topics) == ["ringfence/receipts/invalid"] * 2)
    records = deployment.cluster.role("auditor").call("GET", "/v1/audit?resource=note/b&limit=1000")["items"]
    assert len(records) == 300
