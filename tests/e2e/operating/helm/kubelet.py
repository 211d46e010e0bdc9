"""A stand-in for the kubelet and DNS: it runs the pods of one namespace and reports their status."""

import ssl
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx

from harness import Process

from . import container
from .control_plane import ControlPlane
from .network import Namespace, Network
from .volumes import project, projected_files, provision

SYNC_INTERVAL_S = 0.3
# Like the kubelet, probes do not verify certificates.
UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
UNVERIFIED.check_hostname, UNVERIFIED.verify_mode = False, ssl.CERT_NONE


@dataclass
class Pod:
    manifest: Any
    network: Namespace
    process: Process
    started: bool = False
    ready: bool = False
    reported: object = None

    def port(self, name: str) -> int:
        ports = self.manifest["spec"]["containers"][0]["ports"]
        return int(next(port["containerPort"] for port in ports if port["name"] == name))

    def is_selected(self, service: Any) -> bool:
        return bool(service["spec"]["selector"].items() <= self.manifest["metadata"]["labels"].items())


class Kubelet:
    """`DIRECTORY/NAME` has a pod's launcher and log. A process that exits is not restarted."""

    def __init__(self, plane: ControlPlane, namespace: str, binary: Path, directory: Path) -> None:
        self._plane, self._namespace, self._binary = plane, namespace, binary
        self._stack = stack = ExitStack()
        self.directory = directory
        directory.mkdir()
        self._hosts = directory / "hosts"
        self._hosts.touch()
        self.network = Network(directory, stack)
        self.pods: dict[str, Pod] = {}
        self._stopping = threading.Event()
        self._thread = ThreadPoolExecutor(1)
        self._loop = self._thread.submit(self._run)

    def close(self) -> None:
        """Stop all pods, and raise the error that ended syncing, if any."""
        self._stopping.set()
        self._thread.shutdown()
        for pod in self.pods.values():
            pod.process.kill()
        self._stack.close()
        self._loop.result()

    def check(self) -> None:
        """Raise if syncing failed, a Job failed, or a server exited."""
        if self._loop.done():
            self._loop.result()
        for name, pod in list(self.pods.items()):
            assert pod.process.running or pod.process.wait() == 0, f"{name} failed: {pod.process.stderr}"

    def probe(self, pod: Pod, kind: str) -> bool:
        request = pod.manifest["spec"]["containers"][0][kind]["httpGet"]
        url = f"{request['scheme'].lower()}://{pod.network.address}:{pod.port(request['port'])}{request['path']}"
        try:
            return self.network.bridge.call(
                lambda: httpx.get(url, verify=UNVERIFIED, trust_env=False)
            ).is_success
        except httpx.TransportError:
            return False

    def _list(self, resource: str) -> dict[str, Any]:
        return self._plane.list(self._namespace, resource)

    def _run(self) -> None:
        while not self._stopping.wait(SYNC_INTERVAL_S):
            # Pods are listed first, so that a new pod never gets older files than those it was created after.
            wanted = self._list("pods")
            objects = {kind: self._list(kind) for kind in ("configmaps", "secrets", "persistentvolumeclaims")}
            for name, pod in list(self.pods.items()):
                if name not in wanted or wanted[name]["metadata"]["uid"] != pod.manifest["metadata"]["uid"]:
                    self.pods.pop(name).process.stop()
            for name, manifest in wanted.items():
                volumes = self._sync_volumes(manifest, objects)
                if volumes and name not in self.pods:
                    self._start(container.with_config_map_values(manifest, objects["configmaps"]), volumes)
            self._write_hosts()
            for pod in self.pods.values():
                self._report(pod)

    def _sync_volumes(self, manifest: Any, objects: Mapping[str, Any]) -> dict[str, Path] | None:
        """Return the directory of each volume, or None while one is unavailable."""
        directory = self.directory / manifest["metadata"]["uid"]
        directory.mkdir(exist_ok=True)
        group, paths = manifest["spec"]["securityContext"]["fsGroup"], {}
        for volume in manifest["spec"]["volumes"]:
            try:
                if source := volume.get("projected"):
                    path = directory / volume["name"]
                    files = projected_files(source, objects["configmaps"], objects["secrets"])
                    project(path, files, source["defaultMode"], group)
                elif "emptyDir" in volume:
                    path = directory / volume["name"]
                    provision(path, group)
                else:
                    claim = objects["persistentvolumeclaims"][volume["persistentVolumeClaim"]["claimName"]]
                    if "deletionTimestamp" in claim["metadata"]:
                        return None
                    path = self.volume(claim)
                    provision(path, group)
            except KeyError:
                return None
            paths[volume["name"]] = path
        return paths

    def volume(self, claim: Any) -> Path:
        return self.directory / str(claim["metadata"]["uid"])

    def _start(self, manifest: Any, volumes: Mapping[str, Path]) -> None:
        metadata, network = manifest["metadata"], self.network.attach()
        directory = self.directory / metadata["uid"]
        launcher = container.write_launcher(directory, manifest, self._binary, self._hosts, volumes, network)
        link = self.directory / metadata["labels"].get("job-name", metadata["name"])
        link.unlink(missing_ok=True)
        link.symlink_to(directory)
        process = Process([launcher, *container.command(manifest)], directory / "container")
        self.pods[metadata["name"]] = Pod(manifest, network, process)

    def _write_hosts(self) -> None:
        lines = ["127.0.0.1 localhost\n"]
        for name, service in self._list("services").items():
            for pod in self.pods.values():
                spec = pod.manifest["spec"]
                is_published = pod.ready or service["spec"].get("publishNotReadyAddresses")
                if spec.get("subdomain") == name and pod.is_selected(service) and is_published:
                    host = f"{spec['hostname']}.{name}.{self._namespace}.svc.cluster.local"
                    lines.append(f"{pod.network.address} {host}\n")
        # In place, because containers mount the file itself.
        with self._hosts.open("r+") as hosts:
            hosts.write("".join(lines))
            hosts.truncate()

    def _report(self, pod: Pod) -> None:
        [spec] = pod.manifest["spec"]["containers"]
        phase = "Running" if pod.process.running else "Failed" if pod.process.wait() else "Succeeded"
        if "startupProbe" in spec:
            pod.started = pod.started or self.probe(pod, "startupProbe")
            pod.ready = pod.started and self.probe(pod, "readinessProbe")
        elif phase == "Running":
            return
        if phase != "Running" and pod.manifest["spec"]["restartPolicy"] == "Always":
            phase = "Running"
        if pod.reported == (state := (phase, pod.started, pod.ready)):
            return
        pod.reported = state
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        status = {
            "phase": phase,
            "conditions": [{"type": "Ready", "status": str(pod.ready), "lastTransitionTime": now}],
            "containerStatuses": [{"name": spec["name"], "started": pod.started, "ready": pod.ready}],
        }
        metadata = pod.manifest["metadata"]
        response = self._plane.client.patch(
            f"/api/v1/namespaces/{self._namespace}/pods/{metadata['name']}/status",
            json={"metadata": {"uid": metadata["uid"]}, "status": status},
            headers={"Content-Type": "application/merge-patch+json"},
        )
        # The pod may have been deleted or replaced since it was listed.
        is_gone = response.status_code in (404, 409) or "metadata.uid" in response.text
        assert response.is_success or is_gone, response.text
