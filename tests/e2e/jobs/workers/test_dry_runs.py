"""A step makes the guard run a handler with a summary only while the outcome is not known."""

from contextlib import closing, suppress

import flask
import psycopg
import pytest
from ringfence import ApprovalDenied, ApprovalPending, WriteRejected
from ringfence.guard import Guard, migrate
from ringfence.guard.flask import guarded, install

from harness.api import HTTP
from harness.gateway import MockUpstream

from .shop import reply_of
from .test_approvals import Inbox


class Stock:
    """A service that labels or merges the parcels of an order, and counts the runs of its handlers."""

    via = "guard"

    def __init__(self, dsn, tenant):
        self.db, self.front, self.runs = psycopg.connect(dsn, autocommit=True), MockUpstream(), 0
        self._handlers_db, self._autocommit = psycopg.connect(dsn), psycopg.connect(dsn, autocommit=True)
        migrate(self.db)
        self.db.execute("CREATE TABLE parcels (id serial PRIMARY KEY, name text, label text)")
        self.db.execute("SELECT ringfence.protect('parcels', 'order/{name}', show => '{label}')")

        keys = HTTP.get(tenant.cluster.urls[0] + "/.well-known/jwks.json").json()
        self._guard, app = Guard(dsn, jwks=keys, tenant=tenant.name), flask.Flask(__name__)
        options = {"protected": True, "positions": False, "versioned": False, "summary": True}

        @app.post("/orders/<name>/label")
        @guarded(self._guard, "order/{name}", "label", database=lambda: self._handlers_db, **options)
        def label(name):
            self.runs += 1
            self._handlers_db.execute(
                "UPDATE parcels SET label = %s WHERE name = %s", [flask.request.json["text"], name]
            )
            return {"id": 1}

        plain = options | {"summary": False, "database": lambda: self._autocommit}

        @app.post("/orders/<name>/merge")
        @guarded(self._guard, "order/{name}", "merge", **plain)
        def merge(name):
            self.runs += 1
            self._autocommit.execute(
                "UPDATE parcels SET label = 'all' WHERE name = %s AND label = 'none'", [name]
            )
            self._autocommit.execute("DELETE FROM parcels WHERE name = %s AND label <> 'all'", [name])
            return {"id": 1}

        def forward(request):
            response = app.test_client().open(
                request.path, method=request.method, headers=dict(request.headers), data=request.body
            )
            return reply_of(response.status_code, response.data, response.headers)

        install(app)
        self.front.default = forward

    def rows(self, name):
        return dict(self.db.execute("SELECT id, label FROM parcels WHERE name = %s", [name]).fetchall())

    def close(self):
        for each in (self._guard, self.front, self._handlers_db, self._autocommit, self.db):
            each.close()


@pytest.fixture(scope="module")
def stock(postgres, tenant):
    with closing(Stock(postgres.create_database(), tenant)) as stock:
        yield stock


@pytest.fixture
def order(new_order, stock):
    order = new_order(stock)
    stock.db.execute("INSERT INTO parcels (name, label) VALUES (%s, 'none')", [order.name])
    return order


@pytest.fixture
def inbox(tenant, approver, order):
    inbox = Inbox(tenant, approver, order)
    inbox.require()
    yield inbox
    for request in inbox.requests(state="pending"):
        approver.deny(request["id"], "the test has ended")


@pytest.fixture
def attempt(order, stock, inbox):
    """Make one attempt, and return the class of its error and the number of the handler's runs."""

    def attempt(text="air"):
        stock.runs = 0
        try:
            with order.take() as lease:
                lease.step("label", lambda: order.send(lease, "label", text).status_code)
        except (ApprovalPending, ApprovalDenied, WriteRejected) as error:
            return type(error), stock.runs
        return None, stock.runs

    assert attempt() == (ApprovalPending, 1)
    return attempt


@pytest.mark.matrix_except("python")
def test_an_approved_write_runs_once_more(order, inbox, attempt):
    inbox.approve()
    assert attempt() == (None, 1)
    assert order.effects == ["air"] and len(inbox.requests()) == 1


@pytest.mark.matrix_except("rust")
def test_a_denied_write_does_not_run_again_but_a_changed_one_asks(approver, order, inbox, attempt):
    approver.deny(inbox.pending()["id"], "too late")
    assert attempt() == attempt() == (ApprovalDenied, 0)

    assert attempt("sea")[0] is ApprovalPending
    inbox.approve()
    assert attempt("sea") == (None, 1) and order.effects == ["sea"]


@pytest.mark.matrix
def test_an_approval_does_not_pass_a_changed_write(order, inbox, attempt):
    inbox.approve()
    assert attempt("sea")[0] is ApprovalPending and order.effects == ["none"]
    inbox.approve()
    assert attempt("sea") == (None, 1) and order.effects == ["sea"]


@pytest.mark.matrix
def test_a_write_asks_again_with_one_dry_run_after_an_edit(stock, order, inbox, attempt):
    inbox.approve()
    stock.db.execute("UPDATE parcels SET label = 'rail' WHERE name = %s", [order.name])
    assert attempt()[0] is WriteRejected and order.effects == ["rail"]

    assert attempt() == (ApprovalPending, 1)
    inbox.approve()
    assert attempt() == (None, 1) and order.effects == ["air"]
    assert "data changed" in inbox.requests(state="consumed")[0]["effect"]


@pytest.mark.matrix
def test_a_write_asks_again_for_a_further_held_change(tenant, stock, order, inbox):
    def attempt():
        stock.runs = 0
        with suppress(ApprovalPending), order.take() as lease:
            lease.step("merge", lambda: order.send(lease, "merge", "").status_code)
        return stock.runs, sorted(each["state"] for each in inbox.requests())

    rule = {"scope": order.resource, "approval": "per_operation"}
    tenant.set_rules(rule | {"actions": ["delete"]}, rule | {"actions": ["edit"]})
    stock.db.execute("INSERT INTO parcels (name, label) VALUES (%s, 'spare')", [order.name])
    assert attempt() == (1, ["pending"])
    inbox.approve()

    # The first request, with which a later attempt begins, does not replace the second.
    assert attempt() == attempt() == (1, ["pending", "superseded"])
    assert sorted(order.effects) == ["none", "spare"]
    assert "an earlier request was approved" in inbox.approve()["effect"]
    assert attempt()[0] == 1 and order.effects == ["all"]
