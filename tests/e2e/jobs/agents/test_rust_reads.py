"""A Rust agent without header code, against a guarded service whose rows a person edits meanwhile."""

import json
import subprocess
from contextlib import contextmanager

import pytest

from .catalog import Product
from .shop import Order

SAVED = {"status": 200, "resources": []}


@pytest.fixture
def row(stock, shop):
    return Product(stock, Order(shop), "guard")


@contextmanager
def rust(shop, *arguments):
    """Yield a function that sends a command to the agent, and returns its reply."""
    cluster = shop.cluster
    command = [cluster.binaries.example("job-driver"), *arguments]
    env = cluster.cli_env(cluster.role("orchestrator").token)
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env, text=True
    ) as agent:

        def send(command, **more):
            print(json.dumps(command | more), file=agent.stdin, flush=True)
            return json.loads(agent.stdout.readline())

        yield send


@pytest.fixture
def agent(shop, row):
    with rust(shop, "lease", f"product/{row.id}") as send:
        yield send


def conflict(row):
    return {"status": 412, "resources": [f"product/{row.id}"]}


@pytest.mark.parametrize(
    ("before", "after"),
    [(["price"], []), ([""], []), (["price"], ["", "offer", "price"])],
    ids=["a direct read", "a list", "several reads"],
)
def test_an_edit_since_the_first_read_is_not_lost(agent, row, before, after):
    for field in before:
        agent(row.get(field))
    row.edit()
    for field in after:
        agent(row.get(field))
    assert (agent(row.post(90)), row.price) == (conflict(row), 200)

    agent(row.get())
    assert (agent(row.post(180)), row.price) == (SAVED, 180)


def test_a_conflict_names_the_column_and_who_changed_it(agent, row):
    agent(row.get("price"))
    row.edit()
    detail = json.loads(agent(row.post(90), with_content=True)["body"])["detail"]
    assert "price" in detail and "postgres" in detail, detail


def test_a_created_row_conflicts_only_with_the_edits_of_others(agent, row):
    row.delete()
    assert [agent(row.post(100)), agent(row.post(90))] == [SAVED, SAVED]
    row.edit()
    assert (agent(row.post(80)), row.price) == (conflict(row), 200)


def test_the_new_read_of_one_task_does_not_excuse_another(agent, row):
    for task in "ab":
        agent(row.get(), task=task)
    row.edit()
    assert agent(row.post(90), task="a") == conflict(row)
    agent(row.get(), task="a")
    assert (agent(row.post(80), task="b"), row.price) == (conflict(row), 200)

    agent(row.get(), task="b")
    assert agent(row.post(180), task="a") == SAVED
    assert (agent(row.post(160), task="b"), row.price) == (conflict(row), 180)


def test_a_new_read_counts_once_and_only_for_the_rejected_write(agent, row):
    agent(row.get())
    row.edit()
    assert agent(row.post(90)) == conflict(row)
    agent(row.get())
    assert agent(row.post(80, "launch")) == conflict(row)
    assert [agent(row.post(180)), agent(row.post(70))] == [SAVED, conflict(row)]


def test_a_replayed_draft_keeps_its_position_until_it_runs_again(shop, row):
    job = shop.client.assign_job(f"rust-{row.id}", f"product/{row.id}")

    def attempt(*last):
        with rust(shop, "job", job) as send:
            assert send({"step": "first", "requests": [row.get(""), row.post(110)]}) == "done"
            assert send({"step": "draft", "requests": [row.get()], "rerunnable": True}) == "done"
            return last and send({"step": "save", "requests": last})

    attempt()
    row.edit()
    assert (attempt(row.get(), row.post(90)), row.price) == ("Stale", 200)
    assert (attempt(row.post(180)), row.price) == ("done", 180)
