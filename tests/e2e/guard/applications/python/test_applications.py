"""django-helpdesk (Django REST framework) and I Hate Money (Flask-RESTful and SQLAlchemy), as published."""

import re
import uuid

import httpx
import pytest

from guard.sql.support import error_of
from harness import reserve_port, wait_until

from .clients import Helpdesk, IHateMoney
from .sites import Site

pytestmark = [pytest.mark.long, pytest.mark.parametrize("application", [Helpdesk, IHateMoney])]


@pytest.fixture
def serve(application, tmp_path, postgres, cleanup):
    def start(cluster, guarded=True):
        dsn = postgres.create_database()
        url = cleanup.enter_context(site.serve(tmp_path / str(guarded), dsn, cluster, guarded))
        http = cleanup.enter_context(httpx.Client(base_url=url, trust_env=False, timeout=60))
        return application(http), dsn

    (site := Site(application.name)).install()
    return start


def test_the_guard_takes_at_most_15_lines(application):
    assert 0 < Site(application.name).added_lines() <= 15


def test_own_clients_are_served_as_before_without_a_cluster(serve):
    def session(api):
        http, item = api.http, api.item.format(1)
        responses = [
            http.post(api.collection, json=api.body("first"), headers=api.person),
            http.put(f"{item}?source=phone", data=api.body("second"), headers=api.person),
            http.put(item, json=api.body(""), headers=api.person),
            http.put(item, json=api.body("anonymous")),
            api.change_child(1, "second"),
            http.get(item, headers=api.person),
            http.delete(item, headers=api.person),
            http.get(item, headers=api.person),
        ]
        assert [each.status_code // 100 for each in responses] == [2, 2, 4, 4, 2, 2, 2, 4]
        return [
            (each.status_code, each.headers.get("content-type"), re.sub(r'"\d{4}-[^"]+"', "DATE", each.text))
            for each in responses
        ]

    plain, _ = serve({}, guarded=False)
    api, _ = serve({"RINGFENCE_URL": f"http://127.0.0.1:{reserve_port()}", "RINGFENCE_TOKEN": "dummy"})
    assert session(api) == session(plain)
    for extra, status in (({}, 428), ({"Ringfence-Grant": "any"}, 503)):
        assert (
            api.http.post(api.collection, json=api.body("a"), headers=api.agent | extra).status_code == status
        )


def test_an_agent_loses_no_edit_and_repeats_no_write(serve, make_cluster, postgres):
    def headers(read=None):
        own = {"Ringfence-Grant": grant, "Idempotency-Key": str(uuid.uuid4())}
        return api.agent | own | ({"If-Match": read.headers["etag"]} if read else {})

    def rows():
        return postgres.sql(dsn, f"SELECT {api.field} FROM {api.table}").split()

    cluster = make_cluster(1)
    api, dsn = serve({"RINGFENCE_URL": cluster.urls[0], "RINGFENCE_TOKEN": cluster.role("target").token})
    http, run = api.http, cluster.run()
    grant = run.acquire(f"{api.resource}s/new")["grant"]
    wait_until(
        "the guard starts", lambda: http.post(api.collection, json={}, headers=headers()).status_code == 400
    )

    # The connection closes before the agent has read the new ID, so it retries.
    creation = {"json": api.body("new"), "headers": headers()}
    with http.stream("POST", api.collection, **creation):
        pass
    retry = http.post(api.collection, **creation)
    assert (retry.status_code, retry.headers["ringfence-outcome"], rows()) == (201, "replayed", ["new"])
    item = api.item.format(id := api.id_of(retry))
    assert http.get(item, headers=api.agent).headers["etag"] == retry.headers["etag"]
    assert error_of(http.delete(item, headers=headers(retry))) == (403, "out_of_scope")

    grant = run.acquire(f"{api.resource}/{id}")["grant"]
    for rival in (
        lambda: http.put(item, json=api.body("person"), headers=api.person).raise_for_status(),
        lambda: api.change_child(id, "person").raise_for_status(),
        lambda: postgres.sql(dsn, f"UPDATE {api.table} SET {api.field} = 'bulk'"),
    ):
        read = http.get(item, headers=api.agent)
        rival()
        assert error_of(http.put(item, json=api.body("agent"), headers=headers(read))) == (
            412,
            "stale_version",
        )
        assert rows() != ["agent"]

    edited = http.put(item, json=api.body("agent"), headers=headers(http.get(item, headers=api.agent)))
    assert (edited.status_code, rows()) == (200, ["agent"])
    deleted = http.delete(item, headers=headers(edited))
    assert deleted.is_success and rows() == [], deleted.text
