"""An approved write of 50 rows passes nginx, and all of ringfence's headers fit into 8 KiB."""

from contextlib import closing
from types import SimpleNamespace

import flask
import psycopg
import pytest
from ringfence import ApprovalPending
from ringfence.guard import Guard, migrate
from ringfence.guard.flask import etag, guarded, install

from guard.sql.proxies import nginx
from harness.api import HTTP
from harness.gateway import MockUpstream

from .shop import reply_of

PARCELS = """CREATE TABLE parcels (name text, id text, label text, PRIMARY KEY (name, id));
    SELECT ringfence.protect('parcels', 'order/{name}/parcel/{id}', show => '{label}')"""
POSITION = "Ringfence-Read-Position"
IDS = [f"p{number}-{'x' * 36}" for number in range(50)]


@pytest.fixture(scope="module")
def depot(postgres, tenant):
    dsn, sizes = postgres.create_database(), []
    keys = HTTP.get(tenant.cluster.urls[0] + "/.well-known/jwks.json").json()
    guard, app = Guard(dsn, jwks=keys, tenant=tenant.name), flask.Flask(__name__)

    @app.get("/orders/<name>/<id>")
    @etag(guard, "order/{name}/parcel/{id}", direct=True)
    def parcel(name, id):
        return db.execute("SELECT label FROM parcels WHERE (name, id) = (%s, %s)", [name, id]).fetchone()[0]

    @app.post("/orders/<name>/label")
    @guarded(
        guard, "order/{name}/all", "label", database=lambda: db, protected=True, positions=True, summary=True
    )
    def label(name):
        own = [(key, value) for key, value in flask.request.headers.items() if key.startswith("Ringfence-")]
        sizes.append(sum(len(f"{key}: {value}\r\n") for key, value in own))
        return {"id": db.execute("UPDATE parcels SET label = 'air' WHERE name = %s", [name]).rowcount}

    def forward(request):
        response = app.test_client().open(
            request.path, method=request.method, headers=dict(request.headers), data=request.body
        )
        return reply_of(response.status_code, response.data, response.headers)

    with psycopg.connect(dsn, autocommit=True) as db, closing(guard), closing(MockUpstream()) as service:
        migrate(db)
        db.execute(PARCELS)
        install(app)
        service.default = forward
        with nginx(f"location / {{ proxy_pass {service.url}; }}") as url:
            yield SimpleNamespace(via="guard", front=SimpleNamespace(url=url), db=db, sizes=sizes)


@pytest.mark.matrix
def test_an_approved_write_of_50_rows_passes_nginx(tenant, approver, new_order, depot):
    order = new_order(depot, scope=lambda resource: f"{resource}/**")
    depot.db.execute("INSERT INTO parcels SELECT %s, unnest(%s::text[]), 'none'", [order.name, IDS])
    tenant.set_rules({"scope": f"{order.resource}/**", "approval": "per_operation"})

    reads = [
        HTTP.get(f"{order.url}/{id}", headers={"Ringfence-Read": "true"}).headers[POSITION] for id in IDS
    ]
    positions = ",".join([reads[0].rpartition("=")[2], *reads])
    assert len(positions) > 8192

    def attempt():
        with order.take() as lease:
            return lease.step("label", lambda: order.write(lease, "label", headers={POSITION: positions}))

    with pytest.raises(ApprovalPending):
        attempt()
    [request] = [each for each in approver.approvals(state="pending") if order.name in each["resource"]]
    approver.approve(request["id"], request["fingerprint"])

    assert attempt() == 50
    # The positions alone would fill the 8 KiB, so they have given way to the grant and the statement.
    assert 7168 < depot.sizes[-1] <= 8192
