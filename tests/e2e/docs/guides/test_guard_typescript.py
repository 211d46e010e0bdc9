"""The programs in docs/guides/guard-typescript.md."""

import shutil
from pathlib import Path

import pytest

from harness import wait_until
from harness.api import HTTP

from . import runs
from .test_guard_python import wait_for_guard
from .tools import Tools, note

pytestmark = pytest.mark.matrix

POSITION = "Ringfence-Read-Position"


@runs("migration.ts", "setup.ts", "handlers.ts", "app.ts", "add-tea.ts")
def test_existing_handlers_on_a_protected_table(guide):
    agent = {"Authorization": "Bearer bot-token"}
    guide.run("migration.ts", output="")
    guide.serve("app.ts")
    probe = agent | {"Ringfence-Grant": "invalid"}
    wait_until(
        "the guard is ready", lambda: HTTP.post(f"{guide.url()}/notes", headers=probe).status_code == 401
    )

    guide.run("add-tea.ts")

    position = guide.write("POST", "/notes", "notes/new", agent, json={"text": "milk"}).headers[POSITION]
    guide.write("PUT", "/notes/2", "note/2", agent | {POSITION: position}, json={"text": "tea"})
    assert guide.sql("SELECT text FROM notes ORDER BY id") == "oat milk, tea\ntea"
    assert HTTP.delete(f"{guide.url()}/notes/1", headers=probe).status_code == 403

    tools = Tools.of(guide)
    tools.assert_safe(note(guide.database_url, "notes"), gate=True)
    tools.assert_checks_rules("note", guide.sql)


@runs("migration.ts", "setup.ts", "handlers.ts", "app.ts")
def test_collide_finds_the_service_safe(guide):
    guide.run("migration.ts", output="")
    guide.sql("INSERT INTO notes (text) VALUES ('milk')")
    guide.serve("app.ts")
    wait_for_guard(guide, "/notes/1")
    Tools.of(guide).assert_safe(note(guide.database_url, "notes"))
    guide.unchecked.clear()


@runs("migration.ts", "setup.ts", "layered-app.ts")
def test_a_proxy_gives_a_service_layer_the_transaction(guide):
    agent = {"Authorization": "Bearer bot-token"}
    guide.run("migration.ts", output="")
    guide.sql("INSERT INTO notes (text) VALUES ('milk')")
    guide.serve("layered-app.ts")
    url, probe = f"{guide.url()}/notes/1", agent | {"Ringfence-Grant": "invalid"}
    wait_until("the guard is ready", lambda: HTTP.put(url, headers=probe).status_code == 401)

    HTTP.put(url, headers={"Authorization": "Bearer ann-token"}, json={"text": "tea"}).raise_for_status()
    read = HTTP.get(f"{guide.url()}/notes", headers=agent | {"Ringfence-Read": "true"})
    # A write past the transaction would count as a person's, and conflict.
    guide.write(
        "PUT", "/notes/1", "note/1", agent | {POSITION: read.headers[POSITION]}, json={"text": "coffee"}
    )
    assert guide.sql("SELECT text FROM notes") == "coffee"


@runs("migration.ts", "setup.ts", "handlers.ts", "app.ts", "app-test.ts")
def test_local_grants_need_no_cluster(guide):
    del guide.env["RINGFENCE_DIR"]
    guide.env["RINGFENCE_URL"] = guide.url(8081)
    guide.run("migration.ts", output="")
    guide.run("app-test.ts", command="node --test --test-reporter=dot app-test.js", output=".\n")


@runs("migration.ts", "setup.ts", "handlers.ts", "app.ts", "add-tea.ts")
def test_the_retry_loop_loses_no_edit(guide):
    guide.run("migration.ts", output="")
    guide.serve("app.ts")
    probe = {"Authorization": "Bearer bot-token", "Ringfence-Grant": "invalid"}
    wait_until(
        "the guard is ready", lambda: HTTP.post(f"{guide.url()}/notes", headers=probe).status_code == 401
    )

    shutil.copy(Path(__file__).with_name("collisions.mjs"), guide.directory)
    guide.run("add-tea.ts", command=f"node collisions.mjs {guide.url()} >&2", output="")
    assert guide.sql("SELECT text FROM notes WHERE id > 1 ORDER BY id").splitlines() == [
        "list ann bot",
        "other ann bot",
        "same ann bot",
        "create ann bot",
        "tasks ann second first",
        "tasks second first",
    ]
