"""The programs in docs/guides/guard-endpoint.md."""

import pytest

from harness import wait_until
from harness.api import HTTP

from . import runs

pytestmark = pytest.mark.matrix

POSITION = "Ringfence-Read-Position"
AGENT = {"Authorization": "Bearer bot-token", "Accept": "application/json, text/event-stream"}


def assert_edits_after_a_read(guide, path, read, edit, resource="note/1"):
    """Check a service whose requests `read` and `edit` concern the first note."""
    url, probe = guide.url() + path, AGENT | {"Ringfence-Grant": "invalid"}
    wait_until("the guard is ready", lambda: HTTP.post(url, headers=probe, json=edit).status_code == 401)
    guide.sql("INSERT INTO notes (text) VALUES ('milk')")

    response = HTTP.post(url, headers=AGENT | {"Ringfence-Read": "true"}, json=read)
    assert "milk" in response.text
    guide.write("POST", path, resource, AGENT | {POSITION: response.headers[POSITION]}, json=edit)
    assert guide.sql("SELECT text FROM notes") == "tea"


@runs("notes.ts", "app.ts")
def test_a_graphql_endpoint(guide):
    guide.serve("app.ts")
    read, edit = "{ note(id: 1) { text } }", 'mutation { editNote(id: 1, text: "tea") { id } }'
    assert_edits_after_a_read(guide, "/graphql", {"query": read}, {"query": edit})

    create = {"query": 'mutation { createNote(text: "jam") { id } }'}
    response = guide.write("POST", "/graphql", "note/@createNote", AGENT, json=create)
    assert response.headers["Ringfence-Resource"] == "note/2"


@runs("notes.ts", "mcp-app.ts")
def test_an_mcp_endpoint(guide):
    def call(name, **arguments):
        params = {"name": name, "arguments": arguments}
        return {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}

    guide.serve("mcp-app.ts")
    assert_edits_after_a_read(guide, "/mcp", call("get_note", id="1"), call("edit_note", id="1", text="tea"))


@runs("notes_server.py", "notes_app.py")
def test_an_mcp_endpoint_in_python(guide):
    def call(name, **arguments):
        params = {"name": name, "arguments": arguments}
        return {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}

    # The requests of this test open no session.
    guide.replace("streamable_http_app()", "streamable_http_app(stateless_http=True, json_response=True)")
    guide.serve("notes_app.py", "exec uvicorn notes_app:app --port 8080")
    read, edit = call("get_note", id=1), call("edit_note", id=1, text="tea")
    assert_edits_after_a_read(guide, "/mcp", read, edit, "app/notes/1")
