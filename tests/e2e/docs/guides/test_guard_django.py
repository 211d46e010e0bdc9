"""The programs in docs/guides/guard-django.md."""

import httpx
import pytest

from docs.pages import blocks

from . import runs
from .test_guard_python import BOT, wait_for_guard
from .tools import Tools, note

# Django imports these by name, so the harness cannot tell that they have run.
MODULES = (
    "models.py",
    "settings.py",
    "accounts.py",
    "protect.py",
    "urls.py",
    "apps.py",
    "api_urls.py",
    "tests.py",
)


def set_up(guide):
    """Create the project, and return the command that serves it."""
    *setup, serve = blocks("guides/guard-django.md", "sh")[1].removesuffix("&\n").splitlines()
    guide.replace('"NAME": "notes"', f'"NAME": "{guide.sql("SELECT current_database()")}"')
    guide.env["DJANGO_SETTINGS_MODULE"] = "notes.settings"
    guide.shell("\n".join(["mkdir notes; touch notes/__init__.py; cp *.py notes; rm notes/apps.py", *setup]))
    return serve


@pytest.mark.matrix
@pytest.mark.parametrize("urls", ["urls", "api_urls"])
@runs(*MODULES, "asgi.py")
def test_collide_finds_the_service_safe(guide, urls):
    serve = set_up(guide)
    guide.shell(f"sed -i s/notes.urls/notes.{urls}/ notes/settings.py")
    if urls == "api_urls":
        guide.shell("cp apps.py notes; python -m django migrate")
    guide.serve("asgi.py", serve)
    wait_for_guard(guide, "/notes/1")

    tools = Tools.of(guide)
    tools.assert_safe(note(guide.database_url, "notes_note"))
    tools.assert_checks_rules("note", guide.sql)
    guide.unchecked.clear()


@pytest.mark.long
@runs(*MODULES, "asgi.py", "add_tea.py")
def test_notes_service(guide):
    serve = set_up(guide)
    guide.serve("asgi.py", serve)
    wait_for_guard(guide, "/notes/1")
    guide.run("add_tea.py", command="python notes/add_tea.py")
    assert "Ran 1 test" in guide.shell("python -m django test notes 2>&1")

    guide.shell("sed -i s/notes.urls/notes.api_urls/ notes/settings.py")
    guide.shell("cp apps.py notes; python -m django migrate")
    guide.serve("asgi.py", serve.replace("8080", "8081"), port=8081)
    wait_for_guard(guide, "/notes/1", port=8081)
    created = guide.write("POST", "/notes", "notes/new", BOT, port=8081, json={"text": "rice"})
    headers = BOT | {"Ringfence-Read-Position": created.headers["ringfence-read-position"]}
    guide.write("PATCH", "/notes/2", "note/2", headers, port=8081, json={"text": "beans"})
    assert httpx.delete(f"{guide.url(8081)}/notes/2", headers=BOT, trust_env=False).status_code == 403
    assert guide.sql("TABLE notes_note ORDER BY id") == "1|oat milk, tea\n2|beans"
    Tools.of(guide).assert_safe(note(guide.database_url, "notes_note"), gate=True)

    guide.shell("rm notes/apps.py; cp settings.py notes; python -m django migrate notes 0001")
    assert guide.sql("SELECT count(*) FROM pg_trigger WHERE tgname ~ '^ringfence'") == "0"
    guide.unchecked -= set(MODULES)
