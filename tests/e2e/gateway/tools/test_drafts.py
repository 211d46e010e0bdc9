"""`gateway init --mcp` with a server that annotates only some tools, or that redirects."""

import pytest

from approvals.rules.tenant import Run
from harness.gateway import Reply

from ..real.support import on_free_port
from .hosts import OK, RawHost, code
from .support import tool

SUGGESTION = '# kind = "read"'
WARNING = "the name suggests a read"


@pytest.fixture
def draft(make_mock, binaries):
    def run(unannotated):
        annotated = tool("describe_table") | {"annotations": {"readOnlyHint": True}}
        mock = make_mock("json legacy", tools=[annotated, tool(unannotated), tool("write_query")])
        return binaries.cli("gateway", "init", "--mcp", "--upstream-url", mock.url).stdout

    return run


@pytest.mark.matrix_except("read_query")
@pytest.mark.parametrize("name", ["read_query", "get_commit"])
def test_a_likely_read_causes_a_warning_until_it_has_a_kind(draft, binaries, tmp_path, name):
    def warnings(config):
        (file := tmp_path / "gateway.toml").write_text(config)
        lines = binaries.cli("gateway", "check", "--config", file).stderr.splitlines()
        return [line for line in lines if WARNING in line]

    config, header = draft(name), f"[upstreams.tools.tools.{name}]"
    [warning] = warnings(config)
    assert name in warning and "write_query" not in warning
    for kind in ("read", "write"):
        assert warnings(config.replace(header, f'{header}\nkind = "{kind}"')) == []


@pytest.mark.matrix
def test_the_suggested_line_prevents_a_lost_update(draft, make_gateway, tenant):
    config = draft("read_query")
    assert config.count(SUGGESTION) == 1
    gateway = make_gateway(on_free_port(config.replace(SUGGESTION, 'kind = "read"')))
    first, second = (
        RawHost(f"{gateway.url}/tools/mcp", Run(tenant).api.token).initialized() for _ in range(2)
    )

    assert code(first.call("read_query", path="a")) == code(second.call("write_query", path="a")) == OK
    assert code(first.call("write_query", path="a")) == "stale_version"
    assert code(first.call("read_query", path="a")) == code(first.call("write_query", path="a")) == OK


def test_a_redirect_is_named_and_not_followed(binaries, upstream):
    url = f"{upstream.url}/mcp"
    for location in ("/mcp/", f"{url}/"):
        upstream.default = Reply(307, headers={"Location": location})
        failed = binaries.cli("gateway", "init", "--mcp", "--upstream-url", url, check=False)
        assert failed.returncode != 0 and f"redirects to {url}/;" in failed.stderr
    assert {request.path for request in upstream.requests} == {"/mcp"}

    # The advice helps only if the final slash is kept.
    binaries.cli("gateway", "init", "--mcp", "--upstream-url", f"{url}/", check=False)
    assert upstream.requests[-1].path == "/mcp/"
