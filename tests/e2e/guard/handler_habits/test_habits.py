"""Each habit has the same result with and without the guard, unless the table states a difference."""

from contextlib import closing

import psycopg
import pytest

from harness import Cluster
from harness.cluster import IDLE_TIMERS

from .application import SERVICES, running
from .table import HABITS, matches

# A sampled `matrix` case would start two processes for one habit, so the other services are `long`.
IN_CI = ("python/django_orm", "python/fastapi_pool", "rust/axum", "rust/router", "typescript/express")
POSITION = "Ringfence-Read-Position"
SAVED, STALE, UNREAD = (200, None), (412, "stale_version"), (428, "precondition_required")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, binaries):
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, 1, IDLE_TIMERS)) as cluster:
        yield cluster.start()


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=() if name in IN_CI else pytest.mark.long) for name in SERVICES],
)
def service(request):
    return request.param


@pytest.fixture(scope="module")
def unguarded(service, tmp_path_factory, postgres, cluster):
    with running(service, tmp_path_factory.mktemp("unguarded"), postgres, cluster, False) as application:
        yield application


@pytest.fixture(scope="module")
def guarded(service, tmp_path_factory, postgres, cluster):
    with running(service, tmp_path_factory.mktemp("guarded"), postgres, cluster, True) as application:
        yield application


@pytest.fixture(params=HABITS, ids=lambda habit: habit.name)
def habit(request, service):
    if not matches(service, request.param.services):
        pytest.skip("the habit does not apply to this stack")
    return request.param


@pytest.mark.matrix
def test_the_table_has_the_result_without_the_guard(habit, unguarded):
    assert unguarded.result_of(habit, "person") == habit.result


@pytest.mark.parametrize("caller", ["person", "agent"])
def test_the_guard_changes_only_what_the_table_states(service, habit, guarded, caller):
    assert guarded.result_of(habit, caller) == habit.result_for(service, caller)


def test_a_refused_route_answers_lookups(guarded):
    write, lookup = guarded.look_up_refused_write()
    assert (write.status_code, write.json()["field"]) == (403, "route")
    assert lookup.json() == {"fenced": True, "records": {}}
    assert "Ringfence-Guard" in lookup.headers


# On a route with positions, reading a resource lets an agent write it.


@pytest.fixture
def order(guarded):
    return guarded.add_order()


def outcome(response):
    return response.status_code, response.json().get("error")


def test_positions_if_match_alone_counts_as_a_read(guarded, order):
    etag = guarded.read(f"/orders/{order}").headers["etag"]
    assert outcome(guarded.save(order, {})) == UNREAD

    saved = guarded.save(order, {"If-Match": etag})
    assert outcome(saved) == SAVED and ";" not in saved.headers[POSITION]
    assert outcome(guarded.save(order, {"If-Match": etag})) == STALE


def test_positions_if_match_excuses_nothing_beside_a_position(guarded, order):
    read = guarded.read(f"/orders/{order}").headers[POSITION]
    guarded.edit_as_person(order)
    fetched = guarded.read(f"/orders/{order}").headers["etag"]
    assert outcome(guarded.save(order, {POSITION: read, "If-Match": fetched})) == STALE


def test_positions_a_direct_read_suffices_beside_thirty_open_transactions(guarded, order, cleanup):
    for _ in range(30):
        cleanup.enter_context(psycopg.connect(guarded.dsn)).execute("SELECT txid_current()")
    guarded.edit_as_person(order)

    read = guarded.read(f"/orders/{order}").headers[POSITION]
    assert outcome(guarded.save(order, {POSITION: read.split(",")[0]})) == STALE
    assert outcome(guarded.save(order, {POSITION: read})) == SAVED

    read = guarded.read(f"/orders/{order}").headers[POSITION]
    guarded.edit_as_person(order)
    assert outcome(guarded.save(order, {POSITION: read})) == STALE


def test_positions_a_later_message_can_read_and_edit_again(guarded, order):
    """Each message of a chat has a new writer ID, and the chat keeps its oldest position."""
    oldest = guarded.read(f"/orders/{order}?fields=text").headers[POSITION]
    assert outcome(guarded.save(order, {POSITION: f"{oldest},writer={1:032x}"})) == SAVED

    later = f"{oldest},writer={2:032x}"
    assert outcome(guarded.save(order, {POSITION: later})) == STALE
    read = guarded.read(f"/orders/{order}").headers[POSITION]
    assert outcome(guarded.save(order, {POSITION: f"{later},{read}"})) == SAVED


def test_positions_a_response_can_name_the_resource_of_a_slug(guarded, order):
    oldest = guarded.read(f"/slugs/no-{order}?fields=text").headers[POSITION]
    assert "=" not in oldest + guarded.read("/slugs/unnamed").headers[POSITION]
    guarded.edit_as_person(order)
    assert outcome(guarded.save(order, {POSITION: oldest})) == STALE

    read = guarded.read(f"/slugs/no-{order}").headers
    assert read[POSITION].startswith(f"order/{order}=") and ";" not in read[POSITION]
    assert "ringfence-version" not in read
    assert outcome(guarded.save(order, {POSITION: f"{oldest},{read[POSITION]}"})) == SAVED
