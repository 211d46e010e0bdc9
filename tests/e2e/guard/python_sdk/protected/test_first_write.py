"""A Flask application has no startup hook, so its requests start the guard."""

import threading
from contextlib import closing
from types import SimpleNamespace

import pytest
from flask import Flask
from ringfence.guard import Guard
from ringfence.guard.flask import guarded, install
from sqlalchemy.orm import scoped_session, sessionmaker

from ..library.support import JWKS
from .support import agent_of


class SlowCluster:
    has_token = True

    def __init__(self):
        self.contacted, self.responds = threading.Event(), threading.Event()

    def jwks(self):
        self.contacted.set()
        self.responds.wait(30)
        return JWKS


@pytest.fixture
def service(shared_dsn, engine, monkeypatch):
    for task in ("follow", "deliver_receipts"):
        monkeypatch.setattr(f"ringfence.guard._cluster.background.Background.{task}", lambda *_: None)
    app, cluster, session = Flask(__name__), SlowCluster(), scoped_session(sessionmaker(engine))
    with closing(Guard(shared_dsn, cluster, agent=agent_of)) as guard, closing(session):
        app.put("/<id>")(guarded(guard, "note/{id}", "edit", database=session, protected=True)(lambda id: {}))
        install(app)
        yield SimpleNamespace(http=app.test_client(), cluster=cluster)
        cluster.responds.set()


def test_any_request_starts_the_guard_but_loading_the_application_does_not(service):
    assert not service.cluster.contacted.wait(0.2)
    assert service.http.get("/").status_code == 404
    assert service.cluster.contacted.wait(10)


def test_the_first_write_waits_for_a_slow_start(service):
    threading.Timer(2.3, service.cluster.responds.set).start()
    response = service.http.put("/1", headers={"Authorization": "bot", "Ringfence-Grant": "invalid"})
    assert response.status_code == 401
