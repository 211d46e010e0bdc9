"""etcd, kube-apiserver and the workload controllers, on loopback."""

import json
import secrets
import ssl
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from gateway.real.support import program, wait_ready
from harness import Process, reserve_port

RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
CONTROLLERS = "statefulset,deployment,replicaset,job,serviceaccount,pvc-protection,garbagecollector"


class ControlPlane:
    """`client` and `kubeconfig` have full access. Closing `stack` stops the servers."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory, self._stack = directory, stack
        etcd, peer = (f"http://127.0.0.1:{reserve_port()}" for _ in range(2))
        self._start(
            program("etcd", "kubernetes"),
            f"""--listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer}
            --initial-advertise-peer-urls={peer} --initial-cluster=default={peer} --unsafe-no-fsync""",
        )

        port, token = reserve_port(), secrets.token_hex(16)
        url, key = f"https://127.0.0.1:{port}", ec.generate_private_key(ec.SECP256R1())
        pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        (directory / "accounts.key").write_bytes(pem)
        (directory / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        apiserver = Path(program("kube-apiserver", "kubernetes")).resolve()
        server = self._start(
            apiserver,
            f"""--etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1
            --secure-port={port} --cert-dir=. --endpoint-reconciler-type=none --authorization-mode=RBAC
            --token-auth-file=tokens.csv --service-account-issuer={url}
            --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key""",
        )
        wait_ready(server, (directory / "apiserver.key").exists)
        ca_file = directory / "apiserver.crt"
        tls = ssl.create_default_context(cafile=ca_file)
        self.client = stack.enter_context(httpx.Client(base_url=url, verify=tls, timeout=60, trust_env=False))
        self.client.headers["Authorization"] = f"Bearer {token}"
        wait_ready(server, lambda: self.client.get("/readyz").is_success)

        self.kubeconfig = directory / "kubeconfig"
        settings = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": str(ca_file)}}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(settings))
        self._start(
            apiserver.with_name("kube-controller-manager"),
            f"--kubeconfig=kubeconfig --controllers={CONTROLLERS} --leader-elect=false --secure-port=0",
        )

    def _start(self, executable: str | Path, flags: str) -> Process:
        output = self._directory / Path(executable).name
        process = Process([executable, *flags.split()], output, cwd=self._directory)
        self._stack.callback(process.kill)
        return process

    def list(self, namespace: str, resource: str) -> dict[str, Any]:
        """Return the objects of a core resource, such as `pods`, by name."""
        response = self.client.get(f"/api/v1/namespaces/{namespace}/{resource}").raise_for_status()
        return {item["metadata"]["name"]: item for item in response.json()["items"]}
