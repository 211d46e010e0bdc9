"""No call of an MCP tool can be undone, so the plan lists each that may have had an effect."""

from contextlib import closing

from ..tools.hosts import RawHost
from ..tools.support import STDIO, Mock, returns


def test_a_call_is_listed_even_if_its_tool_reported_an_error(site, tmp_path, cleanup):
    server = cleanup.enter_context(closing(Mock(tmp_path / "mock", STDIO)))
    site.restart_with(server.table())
    server.script(returns("done"), returns("half done", isError=True))
    with site.run() as bad:
        host = RawHost(f"{site.gateway.url}/notes/mcp", bad.api.token, False).initialized()
        for tool, path in (("write", "done"), ("write", "failed"), ("read", "seen")):
            host.call(tool, path=path)
    assert site.apply(bad.id, code=1).verdicts == {"done": "irreversible", "failed": "irreversible"}
