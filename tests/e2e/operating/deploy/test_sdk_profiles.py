"""Both SDKs take the URLs, the CA and a role's token from a profile."""

import shutil
import subprocess
import sys

import pytest

from harness import REPOSITORY
from harness.process import environment

# Each program prints the fence of a lease, or the name and text of a configuration error.
PYTHON = """
import ringfence
from ringfence.errors import ConfigurationError
try:
    with ringfence.Client() as client, client.run() as run, run.lease("sdk/python") as lease:
        print("fence", lease.fence)
except ConfigurationError as error:
    print("ConfigurationError", error)
"""
TYPESCRIPT = """
import { Client } from "ringfence";
try {
  const client = new Client();
  await client.run("test", async (run) => console.log("fence", (await run.lease("sdk/typescript")).fence));
  await client.close();
} catch (error) {
  console.log(error.name, error.message);
}
"""
PROGRAMS = {
    "python": [sys.executable, "-c", PYTHON],
    "typescript": ["node", "--input-type=module", "-e", TYPESCRIPT],
}


@pytest.fixture
def copy(profile, tmp_path):
    return shutil.copytree(profile, tmp_path / "profile")


@pytest.fixture(params=PROGRAMS)
def run(request, copy):
    def output(**variables):
        env = environment({"RINGFENCE_DIR": str(copy), **variables})
        options = {"cwd": REPOSITORY / "sdk/typescript", "capture_output": True, "text": True, "timeout": 60}
        result = subprocess.run(PROGRAMS[request.param], env=env, **options)
        return result.stdout + result.stderr

    return output


def test_a_profile_is_enough(run):
    assert run().startswith("fence ")


@pytest.mark.matrix
def test_files_saved_on_windows_are_read(run, copy):
    for file in [copy / "profile.json", copy / "orchestrator.token"]:
        file.write_text(file.read_text().strip() + "\n", encoding="utf-8-sig", newline="\r\n")
    assert run().startswith("fence ")


@pytest.mark.matrix
def test_variables_win(run, copy, profile, deployment):
    for name in ["ca.pem", "profile.json", "orchestrator.token"]:
        (copy / name).write_text("")
    token = deployment.api(profile, "orchestrator").token
    output = run(
        RINGFENCE_URL=deployment.nodes[0].url,
        RINGFENCE_TOKEN=token,
        RINGFENCE_CA_FILE=str(profile / "ca.pem"),
    )
    assert output.startswith("fence ")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("orchestrator.token", None),
        ("profile.json", '{"format": 2, "urls": ["https://127.0.0.1:1"]}'),
        ("orchestrator.token", "\n"),
        ("profile.json", '{"format": 1, "urls": "https://127.0.0.1:1"}'),
        ("profile.json", "{"),
    ],
)
def test_an_unusable_file_is_named(run, copy, name, text):
    (copy / name).unlink()
    if text:
        (copy / name).write_text(text)
    output = run()
    assert output.startswith("ConfigurationError") and str(copy / name) in output, output
