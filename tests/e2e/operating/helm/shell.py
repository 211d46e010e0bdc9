"""An operator who follows the Kubernetes page."""

import os
import re
import shutil
import ssl
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from docs.pages import read
from gateway.real.support import program
from harness import REPOSITORY, Binaries, Process, wait_until

from .chart import PAGE
from .control_plane import ControlPlane
from .kubelet import Kubelet

NEEDS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="creating network and mount namespaces needs root")
NAMESPACE = "ringfence"
# These subcommands need a kubelet. A block that forwards a port runs in the network namespace of a node.
KUBECTL = """
kubectl() {
  case $1 in
    exec) "$PODS/$2/launch" "${@:4}" ;;
    logs) cat "$PODS/${2#job/}"/container.{out,log} ;;
    port-forward) ;;
    *) command kubectl "$@" ;;
  esac
}
"""


def from_page(pattern: str) -> str:
    """Return the first group of a pattern that the page must contain."""
    found = re.search(pattern, read(PAGE), re.MULTILINE | re.DOTALL)
    assert found, f"{PAGE} has no match for {pattern}"
    return found[1]


class Operator:
    """A shell with the tools of the page, and a client of the Services."""

    def __init__(
        self, directory: Path, binaries: Binaries, control_plane: ControlPlane, kubelet: Kubelet
    ) -> None:
        self.directory, self.plane, self.kubelet = directory, control_plane, kubelet
        tools = [str(binaries.ringfence), program("helm", "helm"), program("kubectl", "kubernetes")]
        self.env = {
            "PATH": ":".join([*(str(Path(tool).parent) for tool in tools), os.environ["PATH"]]),
            "HOME": str(directory),
            "KUBECONFIG": str(shutil.copy(control_plane.kubeconfig, directory)),
            "PODS": str(kubelet.directory),
            "no_proxy": "*",
        }
        (directory / "cluster").symlink_to(REPOSITORY / "cluster")

    def run(self, script: str) -> str:
        functions = KUBECTL + from_page(r"^(store_keys\(\) \{.*?^\}\n)")
        enter = self.kubelet.pods["ringfence-0"].network.enter if "port-forward" in script else []
        command = [*enter, "bash", "-euo", "pipefail", "-c", functions + script]
        shell = Process(command, self.directory / "shell", self.env, cwd=self.directory)

        def has_ended() -> bool:
            self.kubelet.check()
            return not shell.running

        try:
            wait_until(f"this ends:\n{script}", has_ended, 180)
        finally:
            shell.kill()
        assert shell.wait() == 0, f"{script}\n{shell.stdout}{shell.stderr}"
        return shell.stdout

    def follow(self, heading: str, edit: Callable[[str], str] = lambda script: script) -> str:
        """Run the shell blocks of one section."""
        section = from_page(rf"^#+ {heading}\n(.*?)^## ")
        return self.run(edit("".join(re.findall(r"(?ms)^```sh\n(.*?)^```", section))))

    def send(
        self,
        service: str,
        token: str,
        method: str,
        path: str,
        body: Any = None,
        ca_file: str = "prod/client/ca.pem",
    ) -> httpx.Response:
        """Send a request to a ready pod of a Service, and verify the certificate for the Service's name."""
        manifest = self.plane.list(NAMESPACE, "services")[service]
        tls = ssl.create_default_context(cafile=self.directory / ca_file)
        headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": str(uuid.uuid4())}
        extensions = {"sni_hostname": f"{service}.{NAMESPACE}.svc"}

        def attempt() -> httpx.Response | None:
            for pod in list(self.kubelet.pods.values()):
                if pod.ready and pod.is_selected(manifest):
                    url = f"https://{pod.network.address}:{pod.port(manifest['spec']['ports'][0]['targetPort'])}"
                    with httpx.Client(base_url=url, verify=tls, trust_env=False, timeout=30) as client:
                        response = client.request(
                            method, path, headers=headers, json=body, extensions=extensions
                        )
                    if response.status_code != 503:
                        return response
            return None

        response = wait_until(f"{service} serves {path}", lambda: self.kubelet.network.bridge.call(attempt))
        assert response.is_success, response.text
        return response

    def token(self, file: str) -> str:
        return (self.directory / f"{file}.token").read_text().strip()

    def cluster(self) -> Any:
        return self.send("ringfence", self.token("prod/client/operator"), "GET", "/v1/cluster").json()

    def wait_for_members(self, ids: list[int]) -> None:
        self.run("kubectl rollout status statefulset ringfence")
        wait_until(f"the members are {ids}", lambda: [each["id"] for each in self.cluster()["nodes"]] == ids)

    def create_keys(self) -> None:
        """Follow the page up to the installation."""
        self.follow("Run on Kubernetes")
        self.follow("Install", lambda script: script[: script.index("helm install")])

    def pids(self, *names: str) -> list[int]:
        return [self.kubelet.pods[name].process.pid for name in names]
