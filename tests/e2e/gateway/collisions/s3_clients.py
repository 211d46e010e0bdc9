"""Shells with the real S3 clients, which reach a store directly or under `exec`."""

import itertools
import os
import shlex
import textwrap
from collections.abc import Callable
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from subprocess import CompletedProcess

from approvals.rules.tenant import Run, Tenant
from harness import Process, reserve_port
from harness.gateway import Gateway

from ..presets.seaweedfs import ACCESS_KEY_ID, HOST, REGION, SECRET_KEY
from ..real.support import TOOLS
from .runner import RIVAL, finish, succeeded
from .s3_store import Store

SETTINGS = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "CHECKPOINT_DISABLE": "1",
    "DO_NOT_TRACK": "1",
    "PYTHONPATH": f"{TOOLS}/dataframes",
    "RCLONE_CONFIG": os.devnull,
    "RCLONE_CONFIG_S3_TYPE": "s3",
    "RCLONE_CONFIG_S3_PROVIDER": "SeaweedFS",
    "RCLONE_CONFIG_S3_ENV_AUTH": "true",
    "RCLONE_CONFIG_S3_NO_CHECK_BUCKET": "true",
    "RESTIC_PASSWORD": "unused",
    "TF_CLI_ARGS": "-no-color",
    "TF_INPUT": "0",
}
# Above the AWS CLI's threshold for multipart uploads and ranged downloads.
LARGE_BYTES = 9 << 20


def python(source: str) -> str:
    return f"python -c {shlex.quote(textwrap.dedent(source))}"


def boto3(source: str) -> str:
    return python(f'import boto3; s3 = boto3.client("s3")\n{textwrap.dedent(source)}')


def polars(source: str) -> str:
    return python(f"import polars as pl\n{textwrap.dedent(source)}")


def delta_append(*numbers: int) -> str:
    """Return a command that commits one row for each number, with a checkpoint at every commit."""
    return python(f"""
        from arro3.core import Array, DataType, Table
        from deltalake import write_deltalake
        for number in {numbers}:
            rows = Table.from_pydict({{"n": Array([number], DataType.int64())}})
            settings = {{"delta.checkpointInterval": "1"}}
            write_deltalake("s3://BUCKET/table", rows, mode="append", configuration=settings)
        """)


def tofu_module(bucket: str) -> bytes:
    """Return a module whose apply creates the file `applying`, and then waits while `hold` exists."""
    return f"""
        terraform {{
          backend "s3" {{
            bucket                      = "{bucket}"
            key                         = "state"
            use_lockfile                = true
            use_path_style              = true
            skip_credentials_validation = true
            skip_requesting_account_id  = true
            skip_metadata_api_check     = true
          }}
        }}
        variable "owner" {{}}
        resource "terraform_data" "app" {{
          triggers_replace = var.owner
          provisioner "local-exec" {{
            command = "touch applying; while [ -e hold ]; do sleep 0.1; done"
          }}
        }}
        """.encode()


class Shell:
    """A home directory in which command lines run. In a line, BUCKET stands for the bucket's name."""

    def __init__(self, home: Path, bucket: str, spawn: Callable[[list[str]], Process]) -> None:
        self.home, self._bucket, self._spawn = home, bucket, spawn
        home.mkdir()

    def start(self, line: str) -> Process:
        return self._spawn(["sh", "-ec", line.replace("BUCKET", self._bucket)])

    def attempt(self, line: str) -> CompletedProcess[str]:
        return finish(self.start(line))

    def run(self, line: str) -> str:
        return succeeded(self.attempt(line))

    def save(self, name: str, content: bytes) -> None:
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_bytes(content)


class RivalRun:
    """Another run, with the methods of a `Store`. It saves the time that a client takes to start."""

    def __init__(self, gateway: Gateway, run: Run, bucket: str) -> None:
        self._gateway, self._run, self._bucket = gateway, run, bucket

    def get(self, key: str) -> bytes | None:
        return self._send("GET", key)

    def put(self, key: str, content: bytes) -> None:
        self._send("PUT", key, content)

    def delete(self, key: str) -> None:
        self._send("DELETE", key)

    def put_policy(self, policy: str) -> None:
        self._send("PUT", "?policy", policy.encode())

    def _send(self, method: str, key: str, content: bytes = b"") -> bytes:
        response = self._gateway.request(
            self._run.api, method, f"/files/{self._bucket}/{key}", content, key=""
        )
        assert response.is_success, response.text
        return response.content


class Clients:
    """Creates the clients of one store. The gateway starts on first use, with `options` and `key_id`."""

    def __init__(
        self,
        store: Store,
        tenant: Tenant,
        directory: Path,
        make_gateway: Callable[..., Gateway],
        launch: Callable[..., Process],
        cleanup: ExitStack,
    ) -> None:
        self.store, self.options, self.key_id = store, "", ACCESS_KEY_ID
        self._tenant, self._make_gateway, self._launch, self._cleanup = tenant, make_gateway, launch, cleanup
        self._paths = (directory / f"client-{number}" for number in itertools.count(1))

    @cached_property
    def gateway(self) -> Gateway:
        files = 'access_key_id_file = "id", secret_file = "secret"'
        config = f"""
            [upstreams.files]
            preset = "s3"
            url = "{self.store.relay.url}"
            hosts = ["{HOST}"]
            auth = {{ type = "aws_sigv4", region = "{REGION}", service = "s3", {files} }}
            {self.options}"""
        return self._make_gateway(config, {"id": self.key_id, "secret": SECRET_KEY})

    def direct(self) -> Shell:
        home = next(self._paths)
        env = self._env(self.store.relay.url) | {
            "HOME": str(home),
            "AWS_ACCESS_KEY_ID": ACCESS_KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_REGION": REGION,
            "AWS_ALLOW_HTTP": "true",
        }

        def spawn(command: list[str]) -> Process:
            clean = ["env", "-i", *(f"{name}={value}" for name, value in env.items())]
            process = Process([*clean, *command], next(self._paths), cwd=home)
            self._cleanup.callback(process.kill)
            return process

        return Shell(home, self.store.bucket, spawn)

    def under_exec(self, run: Run | None = None) -> Shell:
        """Return a shell whose commands all belong to one run."""
        home, token = next(self._paths), (run or Run(self._tenant)).api.token
        options = {"home": home, "token": token, "env": self._env(f"https://{HOST}")}
        return Shell(home, self.store.bucket, lambda command: self._launch(self.gateway, command, **options))

    def rival_run(self) -> RivalRun:
        return RivalRun(self.gateway, Run(self._tenant, name=RIVAL), self.store.bucket)

    def _env(self, endpoint: str) -> dict[str, str]:
        # This proxy refuses connections. A client that missed its endpoint would otherwise contact AWS.
        proxy = f"http://127.0.0.1:{reserve_port()}"
        ringfence = self._tenant.cluster.binaries.ringfence
        return SETTINGS | {
            "PATH": f"{TOOLS}/aws/bin:{TOOLS}/bin:{ringfence.parent}:{os.environ['PATH']}",
            "HTTP_PROXY": proxy,
            "HTTPS_PROXY": proxy,
            "NO_PROXY": "127.0.0.1",
            "AWS_ENDPOINT_URL": endpoint,
            "RCLONE_CONFIG_S3_ENDPOINT": endpoint,
            "RESTIC_REPOSITORY": f"s3:{endpoint}/{self.store.bucket}/backup",
        }
