"""`gateway add s3` takes the region from the endpoint's name. With `--offline`, it sends nothing."""

import subprocess
import tomllib

import pytest

from harness.selection import first_in_ci


@pytest.mark.parametrize(
    ("host", "region"),
    first_in_ci(
        ("s3-fips.us-east-2.amazonaws.com", "us-east-2"),
        ("s3-fips.dualstack.us-gov-west-1.amazonaws.com", "us-gov-west-1"),
        ("s3-eu-west-1.amazonaws.com", "eu-west-1"),
        ("s3.cn-north-1.amazonaws.com.cn", "cn-north-1"),
        ("bucket.vpce-1a2b-3c4.s3.eu-west-2.vpce.amazonaws.com", "eu-west-2"),
        ("s3-external-1.amazonaws.com", "us-east-1"),
        ("s3.rack-row-1.example.test", "us-east-1"),
    ),
)
def test_the_region_comes_from_the_endpoint(binaries, tmp_path, host, region):
    project = tmp_path / "project"
    project.mkdir()
    add = [binaries.ringfence, "gateway", "add", "s3", f"https://{host}", "--offline", "--username", "AKID"]
    subprocess.run(add, input=b"unused/Sw7Qx9kLm4Vw2Rt", cwd=project, env={"HOME": tmp_path}, check=True)
    config = tomllib.loads((project / "gateway.toml").read_text())
    assert config["upstreams"]["files"]["auth"]["region"] == region
