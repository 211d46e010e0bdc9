"""Run-once functions of the TypeScript SDK together with those of the Python SDK."""

import json
import subprocess

import pytest
import ringfence

from harness import REPOSITORY
from harness.process import environment

PRELUDE = """
import { Client } from "ringfence";
const [client, outcomes] = [new Client(), []];
const call = (options, work, input) =>
  client.once(options, work)(input).then(
    (result) => outcomes.push(result),
    (error) => outcomes.push(error.code),
  );
"""


def run_current(orchestrator, script):
    """Run a script with the current SDK, and return the result or error code of each `call`."""
    env = environment({"RINGFENCE_URL": ",".join(orchestrator.urls), "RINGFENCE_TOKEN": orchestrator.token})
    command = [
        "node",
        "--input-type=module",
        "-e",
        f"{PRELUDE}{script};console.log(JSON.stringify(outcomes))",
    ]
    options = {"cwd": REPOSITORY / "sdk/typescript", "capture_output": True, "text": True, "timeout": 120}
    result = subprocess.run(command, env=env, **options)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def test_python_and_typescript_share_slots_and_their_successors(make_cluster):
    orchestrator = make_cluster(1).role("orchestrator")
    with ringfence.Client(orchestrator.urls, orchestrator.token) as client:

        @client.once("app/shared", "deploy", slot="{slot}")
        def deploy(slot: str, version: str) -> str:
            if version == "typo":
                raise ringfence.NoEffect("no such version")
            return "python"

        deploy("first", "1.0")
        with pytest.raises(ringfence.NoEffect):
            deploy("second", "typo")
        script = """
        const options = { resource: "app/shared", action: "deploy", slot: ({ slot }) => slot };
        for (const slot of ["first", "second"]) await call(options, () => "node", { slot, version: "1.0" });
        """
        assert run_current(orchestrator, script) == ["python", "node"]
        assert deploy("second", "1.0") == "node"
