"""MCP servers run in the gateway's unit, and neither's end harms the other."""

import json
import shlex

import pytest

from .manual import printed
from .unit import Unit

pytestmark = pytest.mark.long

HOME = "/var/lib/ringfence-gateway"
CONFIG = f"""listen = "127.0.0.1:7300"
[upstreams.notes]
mcp.command = ["node", "/opt/server.cjs"]
mcp.env.HOME = "{HOME}"
mcp.start_timeout_ms = 200000
""" + "".join(f'tools.{tool}.resource = "notes/{tool}"\n' for tool in ("wait", "save", "crash", "grow"))


@pytest.fixture
def call(machine, node):
    """Return a function that builds the command for a tool call."""
    run = json.loads(machine.run("ringfence --cluster-dir tenant run create agent --output json"))
    headers = f"-H 'Authorization: Bearer {run['token']}'"

    def command(tool, **arguments):
        params = {"name": tool, "arguments": arguments}
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})
        return f"curl -sS {headers} --json {shlex.quote(body)} http://127.0.0.1:7300/notes/mcp"

    return command


@pytest.fixture
def gateway(machine, node):
    machine.write("gateway.toml", CONFIG)
    return start_gateway(machine)


def start_gateway(machine):
    gateway = Unit.gateway(machine)
    machine.run(f"cp gateway.toml {gateway.config}")
    gateway.restart()
    return gateway


def test_node_js_server_of_the_guide(machine, call):
    # The machine has no network, so it already has what npm would install.
    install, draft = printed("gateway", "npm install").split("\n", 1)
    *_, prefix, package = install.split()
    name, version = package.rsplit("@", 1)
    assert machine.run(f"jq -r .version {prefix}/node_modules/{name}/package.json") == version
    machine.run(draft.replace("--mcp", "--mcp --start-timeout 200s"))
    start_gateway(machine)
    # While the server is still starting, the result tells the caller to call again.
    write = call("write_file", path=f"{HOME}/notes/plan.txt", content="Monday")
    assert "Successfully wrote" in machine.wait_for(f"{write} | grep -v operation_in_progress")
    assert machine.run(f"cat {HOME}/notes/plan.txt") == "Monday"


def test_restart_lets_a_write_finish(machine, gateway, call):
    machine.run(call("wait", slot="first") + " >result &")
    machine.wait_for(f"test -e {HOME}/calls")
    machine.run("systemctl restart --no-block ringfence-gateway")
    machine.wait_for("test -s result || ! curl -s 127.0.0.1:7300/healthz")
    machine.run(f"touch {HOME}/finish")
    assert "completed" in machine.wait_for("grep jsonrpc result")

    gateway.wait_until_ready()
    assert "completed" in machine.run(call("wait", slot="first"))
    assert machine.run(f"cat {HOME}/calls") == "call"


def test_gateway_outlives_a_crash_and_an_oom_kill_of_its_server(machine, gateway, call):
    gateway.override("[Service]\nMemoryMax=150M\n")
    process = gateway.show("MainPID")
    for tool in "crash", "grow":
        assert "unknown" in machine.run(call(tool))
        assert gateway.show("MainPID") == process
        machine.wait_for(call("save", slot=tool) + " | grep completed")
    machine.run(f"grep '^oom_kill [1-9]' /sys/fs/cgroup{gateway.show('ControlGroup')}/memory.events")
    assert gateway.show("MainPID") == process


def test_reload_keeps_the_server_and_a_crash_of_the_gateway_ends_it(machine, gateway, call):
    assert "completed" in machine.run(call("save"))
    server = machine.run("pgrep -x node")
    machine.run("systemctl reload ringfence-gateway")
    assert machine.run("pgrep -x node") == server

    machine.run(call("wait") + " &>result &")
    machine.wait_for(f"test -e {HOME}/calls")
    machine.run(f"kill -KILL {gateway.show('MainPID')}")
    machine.wait_for(f"test ! -e /proc/{server}")
    gateway.wait_until_ready()


def test_server_that_the_sandbox_hides_is_reported(machine, gateway):
    machine.run("cp /opt/server.cjs /home")
    gateway.edit("s|/opt/|/home/|")
    machine.run("systemctl restart ringfence-gateway")
    gateway.wait_for_log("/home/server.cjs")
    machine.wait_for("curl -s 127.0.0.1:7300/readyz | grep notes")
    machine.fail(gateway.probe)
    machine.wait_for("(ringfence --cluster-dir tenant doctor || true) | grep 'FAIL.*notes'")
    gateway.edit("s|/home/|/opt/|")
    gateway.wait_until_ready()
