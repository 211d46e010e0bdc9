"""Each habit has the same result with and without the guard, unless the table states a difference."""

from contextlib import closing

import psycopg
import pytest

from harness import Cluster
from harness.cluster import IDLE_TIMERS

from .application import SERVICES, running
from .table import EDITED, HABITS, Habit, matches

# A sampled `matrix` case starts a process for one habit, so the other services are `long`.
IN_CI = ("python/fastapi_pool", "rust/axum", "rust/router", "typescript/express")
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


@pytest.mark.matrix_except(
    "*-edit-*",
    "*-rolled_back-agent",
    "*-error_after_commit-agent",
    "*-pool_helper-agent",
    "*-inner_route-agent",
)
@pytest.mark.parametrize("caller", ["person", "agent"])
def test_the_guard_changes_only_what_the_table_states(service, habit, guarded, caller):
    assert guarded.result_of(habit, caller) == habit.result_for(service, caller)


@pytest.mark.matrix_except("typescript/express")
def test_a_handler_may_wait_beyond_the_idle_timeout_after_its_commit(service, guarded):
    if matches(service, "rust/*"):
        pytest.skip("a handler's commits are savepoints")
    assert guarded.result_of(Habit("slow_provider", "See the README.", EDITED), "agent") == EDITED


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


@pytest.mark.matrix_except("rust/axum")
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


@pytest.mark.matrix_except("rust/axum")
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
    assert read[POSITION].startswith(f"order/{order}=")
    assert outcome(guarded.save(order, {POSITION: f"{oldest},{read[POSITION]}"})) == SAVED


@pytest.mark.matrix_except("rust/router")
def test_positions_the_read_of_a_slug_has_an_etag(guarded, order):
    old = guarded.read(f"/slugs/no-{order}").headers
    assert old["etag"] == guarded.read(f"/orders/{order}").headers["etag"] == f'"{old["ringfence-version"]}"'
    guarded.edit_as_person(order)
    assert outcome(guarded.save(order, {"If-Match": old["etag"]})) == STALE

    new = guarded.read(f"/slugs/no-{order}").headers
    assert outcome(guarded.save(order, {"If-Match": new["etag"]})) == SAVED
    assert "ringfence-version" not in guarded.read(f"/slugs/no-{order}?fields=text").headers


def test_positions_a_body_from_before_a_change_is_named_as_the_cause(guarded, order):
    oldest = guarded.read(f"/orders/{order}?fields=text").headers[POSITION]
    guarded.edit_as_person(order)
    read = f"{oldest},{guarded.read(f'/orders/{order}').headers[POSITION]}"

    same = guarded.save(order, {POSITION: f"{read},order/{order};body={oldest},writer={1:032x}"})
    assert outcome(same) == STALE and same.json()["same_body"] is True
    assert outcome(guarded.save(order, {POSITION: f"{read},writer={1:032x}"})) == SAVED


def test_positions_a_call_has_all_of_its_direct_reads_checked(guarded, order):
    other = guarded.add_order()

    def headers_of_call():
        reads = [guarded.read(f"/orders/{id}").headers[POSITION] for id in (order, other)]
        oldest = reads[0].rpartition("=")[2]
        items = [oldest, *reads, "reads=checked", f"writer={1:032x}"]
        return {POSITION: ",".join(items), "Ringfence-Call": f"{1:032x}"}

    headers = headers_of_call()
    guarded.edit_as_person(other)
    rejected = guarded.save(order, headers)
    assert outcome(rejected) == STALE and "same_body" not in rejected.json()
    assert outcome(guarded.save(order, headers_of_call())) == SAVED


# A retry learns what the first request has done.


@pytest.mark.parametrize(
    ("path", "retried"), [("copies", (422, "answer_too_large")), ("stored-copies", SAVED)]
)
def test_a_retry_and_a_lookup_have_the_created_resources_and_the_writer(guarded, order, path, retried):
    position = guarded.read(f"/orders/{order}?fields=text").headers[POSITION]
    first = guarded.copy(path, order, {POSITION: f"{position},writer={1:032x}"})
    retry = guarded.copy(path, order, {POSITION: f"{position},writer={2:032x}"})
    record = guarded.look_up_copy(path, order)
    assert (outcome(first), outcome(retry)) == (SAVED, retried)
    assert (record["body"] is not None) == (retried == SAVED)
    assert "kept_headers" not in {*record, *retry.json()}

    for headers in (first.headers, retry.headers, dict(record["headers"])):
        assert headers["ringfence-created"] == f'["order/-{order}"]'
        assert headers[POSITION.lower()] == f"{position},writer={1:032x}"


@pytest.mark.parametrize("first", [{"X-Account": "a"}, {}], ids=["sent", "absent"])
def test_a_retry_must_repeat_a_header_that_the_handler_has_read(guarded, order, first):
    assert outcome(guarded.copy("stored-copies", order, first)) == SAVED
    for other in ({"X-Account": "b"}, {} if first else {"X-Account": "a"}):
        assert outcome(guarded.copy("stored-copies", order, other)) == (422, "fingerprint_conflict")
    assert guarded.copy("stored-copies", order, first).headers["Ringfence-Outcome"] == "replayed"
