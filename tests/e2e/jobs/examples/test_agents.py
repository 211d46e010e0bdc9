"""Agents on real frameworks are killed after a tool's effect, resume, and do not repeat the effect."""

import re
import shutil
import signal
import sys

import pytest

from harness import REPOSITORY, reserve_port
from harness.selection import first_in_ci

from . import restricted

FINISHED = "alert-7: opened ticket 1, paged on-call\n"
EXAMPLES = REPOSITORY / "examples/agents"
AGENTS = ["langgraph_agent.py", "openai_agent.py", "pydantic_agent.py"]


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(1)


@pytest.fixture
def tickets(cluster, make_service):
    return make_service("tickets", cluster)


# Each start of an agent spends seconds on imports.
@pytest.fixture(params=first_in_ci(*AGENTS))
def agent(request, cluster, tickets, spawn, tmp_path):
    # Tracing is requested, so an example that left it on would connect to this port, which is not allowed.
    collector = f"http://127.0.0.1:{reserve_port()}"
    env = {
        **cluster.cli_env(cluster.role("orchestrator").token),
        "TICKETS_URL": tickets.url,
        "ALLOWED_URLS": ",".join([*cluster.urls, tickets.url]),
        "LANGSMITH_TRACING": "true",
        "LANGSMITH_ENDPOINT": collector,
        # Without a key, an enabled exporter of the Agents SDK logs a warning.
        "OPENAI_API_KEY": "",
        "HOME": str(tmp_path),
        "DO_NOT_TRACK": "1",
        "no_proxy": "*",
    }

    def run(crash="", status=0, examples=EXAMPLES, **overrides):
        command = [sys.executable, restricted.__file__, examples / request.param, "alert-7"]
        process = spawn(*command, cwd=tmp_path, env={**env, "CRASH": crash, **overrides})
        assert process.wait(300) == (-signal.SIGKILL if crash else status), process.stderr
        assert "OPENAI_API_KEY" not in process.stderr
        return process

    return run


@pytest.fixture
def effects(tickets, tmp_path):
    pages = tmp_path / "ringfence-data/agent/pages.txt"
    return lambda: {
        "tickets": len(tickets.get("/v1/queues/ops/tickets").json()),
        "pages": len(pages.read_text().splitlines()) if pages.exists() else 0,
    }


def test_resumed_agent_repeats_no_effect(agent, effects, cluster):
    first, second = re.findall(r"CRASH=(\S+) python", (EXAMPLES / "scenario.py").read_text())
    agent(first)
    assert effects() == {"tickets": 1, "pages": 0}
    agent(second)
    assert effects() == {"tickets": 1, "pages": 1}
    assert agent().stdout == FINISHED
    assert effects() == {"tickets": 1, "pages": 1}
    operations = cluster.role("admin").call("GET", "/v1/operations")["items"]
    assert [operation["state"] for operation in operations] == ["succeeded"] * 2


@pytest.mark.matrix
def test_unknown_outcome_stops_the_agent_until_resolved(agent, effects, cluster):
    agent("in:page_on_call")
    message = agent(status=1).stderr
    operation = re.search(r"stopped: .*?(op_\w+)", message)
    assert operation, message
    findings = ["--evidence", "found in pages.txt", "--body", '"paged on-call"']
    cluster.cli(
        "op", "resolve", operation[1], "succeeded", *findings, token=cluster.role("orchestrator").token
    )
    assert agent().stdout == FINISHED
    assert effects() == {"tickets": 1, "pages": 1}


@pytest.mark.matrix
def test_framework_alone_repeats_the_effect(agent, effects, tmp_path):
    examples = shutil.copytree(EXAMPLES, tmp_path / "unprotected")
    tools = examples / "incident_tools.py"
    tools.write_text(re.sub(r'@client.once\("pager.*\n', "", tools.read_text()))
    agent("after:page_on_call", examples=examples)
    agent(examples=examples)
    assert effects() == {"tickets": 1, "pages": 2}


@pytest.mark.matrix
def test_unexpected_connection_is_detected(agent, effects, cluster):
    agent(status=99, ALLOWED_URLS=cluster.urls[0])
    assert effects() == {"tickets": 0, "pages": 0}
