"""Each habit has the same result with and without the guard, unless the table states a difference."""

from contextlib import closing

import pytest

from harness import Cluster
from harness.cluster import IDLE_TIMERS

from .application import SERVICES, running
from .table import HABITS, matches

# A sampled `matrix` case would start two processes for one habit, so the other services are `long`.
IN_CI = ("python/django_orm", "python/fastapi_pool", "rust/axum", "typescript/express")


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
