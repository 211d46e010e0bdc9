"""A write that is rejected after its handler's commit blocks only its key, so its job must keep that key."""

from contextlib import closing

import flask
import psycopg
import pytest
import ringfence
from ringfence.guard import Guard
from ringfence.guard.flask import guarded, install

from approvals.rules.tenant import Tenant
from harness.api import HTTP
from harness.gateway import MockUpstream
from jobs.workers.driver import Driver, Lease
from jobs.workers.sdks import SDKS
from jobs.workers.shop import reply_of

from .support import SCHEMA


@pytest.mark.matrix
@pytest.mark.parametrize("sdk", SDKS)
def test_no_attempt_repeats_half_a_write(sdk, make_cluster, binaries, postgres, cleanup, tmp_path):
    tenant, dsn, app = Tenant(make_cluster(1)), postgres.create_database(), flask.Flask(__name__)
    cluster = {"url": tenant.cluster.urls[0], "token": tenant.orchestrator.token}
    keys = HTTP.get(f"{cluster['url']}/.well-known/jwks.json").json()
    guard = cleanup.enter_context(Guard(dsn, jwks=keys, tenant=tenant.name))
    postgres.sql(dsn, f"{SCHEMA}; INSERT INTO notes DEFAULT VALUES")
    db = cleanup.enter_context(psycopg.connect(dsn))

    @app.post("/")
    @guarded(guard, "note/1", "edit", database=lambda: db, protected=True, versioned=False, positions=False)
    def append():
        db.execute("UPDATE notes SET text = text || '!'")
        db.commit()
        postgres.sql(dsn, "UPDATE notes SET version = version + 1")
        db.execute("UPDATE notes SET text = text || '?'")
        return ""

    def forward(request):
        response = app.test_client().open(request.path, method=request.method, headers=dict(request.headers))
        return reply_of(response.status_code, response.data, response.headers)

    install(app)
    front = cleanup.enter_context(closing(MockUpstream()))
    front.default = forward
    driver = cleanup.enter_context(closing(Driver(SDKS[sdk].command(binaries), tmp_path / "driver.log")))
    client = cleanup.enter_context(ringfence.Client(*cluster.values()))
    job = client.assign_job("append", "note/1")

    def work():
        with Lease(driver, assignment=job, ttl_ms=60_000, wait_ms=0, **cluster) as lease:
            lease.step("append", lambda: lease.send("guard", "POST", f"{front.url}/").status_code)

    for _ in range(3):
        with pytest.raises(ringfence.Error):
            work()
    assert [entry["outcome"] for entry in client.get_job(job)["history"]] == ["unknown"]
    assert postgres.sql(dsn, "SELECT text FROM notes") == "old!"
