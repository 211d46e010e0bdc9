"""Under a lost message, a timeout or an error, a call through the gateway is never worse than directly."""

import itertools
from contextlib import closing, suppress

import pytest

from harness.gateway import Reply

from ...faults.comparison import Outcome, compare
from ...faults.injector import NETWORK_FAULTS, Fault, Injector, error, matching
from .hosts import TIMEOUT_S, CallError, Endpoint

pytestmark = pytest.mark.matrix

STALL_S = 2


def responds(*, lands=False, **member):
    return Fault(lands, lambda request: Reply(200, {"jsonrpc": "2.0", "id": request.json()["id"], **member}))


# A caller can tell that these had no effect, so its next call is safe.
REJECTIONS = {
    "429": error(429, headers={"Retry-After": "0"}),
    "invalid-params": responds(error={"code": -32602, "message": "not yet"}),
}
AMBIGUOUS = {
    **NETWORK_FAULTS,
    "500-after-landing": error(500, lands=True),
    "503": error(503),
    "internal-error-after-landing": responds(error={"code": -32603, "message": "failed"}, lands=True),
}
FAULTS = REJECTIONS | AMBIGUOUS
TOOL_ERROR = responds(result={"content": [], "isError": True, "resultType": "complete"})
SETUPS = [
    "typescript2-old stdio",
    "typescript1-old stdio",
    "typescript2-new http",
    "python-old http",
    "python-new http",
]


@pytest.fixture(params=SETUPS)
def both_ways(request, make_mock, make_site, connect, agent, cleanup):
    """Return the outcomes of a call with a fault, directly and through the gateway."""
    client, transport = request.param.split()
    server, numbers = make_mock("json modern" if client.endswith("new") else "json legacy"), itertools.count()
    injector = cleanup.enter_context(closing(Injector(server.url.removesuffix("/mcp"), stall_s=STALL_S)))
    server.url = f"{injector.url}/mcp"
    site = make_site(server)

    def observe(host, tool, fault, is_repeated):
        arguments, result = {"path": f"note-{next(numbers)}"}, {"isError": True}
        assert host.tools()
        injection = injector.inject(fault, matching("POST", body=b"tools/call"))
        # On a loaded machine, the host can time out before the gateway has sent the call.
        for _ in range(10):
            with suppress(CallError):
                result = host.call(tool, arguments, STALL_S / 2 if fault.stalls else TIMEOUT_S)
            if injection.fired.wait(5):
                break
        assert injection.fired.is_set()
        if is_repeated and result.get("isError"):
            with suppress(CallError):
                result = host.call(tool, arguments)
        return Outcome(not result.get("isError"), server.arguments.count(arguments), str(result))

    def run(*case):
        hosts = connect(Endpoint(server.url), client), agent(site.gateway, "notes", client, transport)
        outcomes = [observe(host, *case) for host in hosts]
        for host in hosts:
            # The Python client raises when it is closed after a dropped connection or during a late response.
            with suppress(Exception):
                host.close()
        return outcomes

    return run


def test_an_equal_call_after_a_tools_error_needs_a_new_slot(both_ways):
    """A tool can report an error after its effect."""
    direct, fenced = both_ways("write", TOOL_ERROR, True)
    assert (direct.effects, fenced.effects) == (1, 0) and "call it with a new slot" in fenced.output


@pytest.mark.parametrize("name", FAULTS)
def test_a_write_is_never_worse_than_directly(both_ways, name):
    """The official clients never retry a call. Here the model does, unless the first send may still land."""
    fault = FAULTS[name]
    is_repeated = fault.lands or name in REJECTIONS
    direct, fenced = both_ways("write", fault, is_repeated)
    compare(direct, fenced)
    assert (fenced.effects, fenced.succeeded) == (int(is_repeated), name in REJECTIONS)


@pytest.mark.parametrize("name", ["lost-response", "503"])
def test_a_read_recovers_as_it_does_directly(both_ways, name):
    direct, fenced = both_ways("read", FAULTS[name], True)
    assert fenced.succeeded, (direct, fenced)
