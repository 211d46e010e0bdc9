"""The programs in docs/guides/run-once.md."""

import pytest

from . import runs


@runs("refund.py")
def test_second_run_replays(guide):
    guide.run("refund.py")
    guide.run("refund.py", output=1)


@pytest.mark.matrix
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=runs(name)) for name in ["deployer.py", "invite.py"]]
)
def test_script(guide, name):
    guide.run(name)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("name", "error"),
    [
        pytest.param("create_team.py", "ConnectError", marks=runs("create_team.py")),
        pytest.param("create-team.ts", "ECONNREFUSED", marks=runs("create-team.ts")),
    ],
)
def test_approved_write_that_never_arrived_is_completed(guide, name, error):
    guide.cluster.set_rules({"scope": "group/**", "approval": "per_operation"})
    # No service listens yet.
    process = guide.start(name)
    guide.cluster.approve()
    assert process.wait(120) == 1 and error in process.stderr, process.stderr
    guide.example("groups", port=8081)
    guide.run(name)


@pytest.mark.matrix
@runs("pay-out.ts")
def test_typescript(guide):
    guide.run("pay-out.ts")


@pytest.mark.matrix
@runs("agent_tools.py")
def test_each_framework_accepts_the_tool(guide):
    guide.env |= {"OPENAI_AGENTS_DISABLE_TRACING": "1", "PYDANTIC_AI_NO_BANNER": "1"}
    guide.run("agent_tools.py")
