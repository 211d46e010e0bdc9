"""Stand-ins for Argo CD and a Flux Kustomization, which apply rendered manifests and prune."""

import json
import subprocess
from collections.abc import Mapping
from typing import Any

from gateway.real.support import program

from .chart import render
from .control_plane import ControlPlane

KINDS = "configmaps,services,serviceaccounts,pvc,statefulsets,deployments,jobs,cronjobs,poddisruptionbudgets"


def annotation(item: Any, name: str) -> str:
    return str(item["metadata"].get("annotations", {}).get(name, ""))


class Application:
    """A release named `ringfence`. It owns the objects that it has applied."""

    def __init__(self, plane: ControlPlane, namespace: str) -> None:
        self._plane, self._namespace = plane, namespace
        self._applied: set[tuple[str, str]] = set()
        self.wanted: dict[tuple[str, str], Any] = {}

    def kubectl(self, *args: str, items: list[Any] | None = None) -> subprocess.CompletedProcess[str]:
        config = self._plane.kubeconfig
        options = [f"--kubeconfig={config}", f"--cache-dir={config.parent}/cache", f"-n={self._namespace}"]
        command = [program("kubectl", "kubernetes"), *options, *args, *(["-f", "-"] if items else [])]
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        return subprocess.run(command, input=text, capture_output=True, text=True, timeout=120, check=False)

    def run(self, *args: str, items: list[Any] | None = None) -> str:
        result = self.kubectl(*args, items=items)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def live(self) -> dict[tuple[str, str], Any]:
        """Return the objects in the namespace that are not being deleted, by kind and name."""
        items = json.loads(self.run("get", KINDS, "--output=json"))["items"]
        return {
            (item["kind"], item["metadata"]["name"]): item
            for item in items
            if "deletionTimestamp" not in item["metadata"]
        }

    def owned(self) -> dict[tuple[str, str], Any]:
        return {key: item for key, item in self.live().items() if key in self._applied}

    def sync(self, values: Mapping[str, Any]) -> None:
        self.wanted = render(values, self._namespace)
        owned = self.owned()
        self._remove([key for key in owned if key not in self.wanted and not self.keeps(owned[key], "Prune")])
        self.apply(list(self.wanted.values()))
        self._applied |= self.wanted.keys()

    def delete(self) -> None:
        self._remove([key for key, item in self.owned().items() if not self.keeps(item, "Delete")])

    def _remove(self, keys: list[tuple[str, str]]) -> None:
        if keys:
            self.run("delete", "--wait=false", *map("/".join, keys))

    def apply(self, items: list[Any]) -> None:
        raise NotImplementedError

    def keeps(self, item: Any, action: str) -> bool:
        """Return whether a live object is exempt from `Prune`, or from the application's `Delete`."""
        raise NotImplementedError


class ArgoCd(Application):
    """Follows the pages Sync Options, Compare Options, Resource Health and Helm of Argo CD's manual."""

    @staticmethod
    def _has(item: Any, option: str) -> bool:
        return option in map(str.strip, annotation(item, "argocd.argoproj.io/sync-options").split(","))

    def apply(self, items: list[Any]) -> None:
        self.run("apply", items=[item for item in items if not self._has(item, "Force=true")])
        if forced := [item for item in items if self._has(item, "Force=true")]:
            self.run("apply", "--force", items=forced)

    def keeps(self, item: Any, action: str) -> bool:
        is_kept_by_helm = annotation(item, "helm.sh/resource-policy") == "keep"
        return self._has(item, f"{action}=false") or (action == "Delete" and is_kept_by_helm)

    def extraneous(self) -> list[tuple[str, str]]:
        """Return the objects that have left the manifests and make the application OutOfSync."""
        return [
            key
            for key, item in self.owned().items()
            if key not in self.wanted
            and annotation(item, "argocd.argoproj.io/compare-options") != "IgnoreExtraneous"
        ]

    def progressing_claims(self) -> list[str]:
        return [
            name
            for (kind, name), item in self.owned().items()
            if kind == "PersistentVolumeClaim"
            and item["status"]["phase"] == "Pending"
            and annotation(item, "argocd.argoproj.io/ignore-healthcheck") != "true"
        ]


class ArgoCdByLabel(ArgoCd):
    """The worst case of tracking by label: the application owns every claim with its label."""

    def owned(self) -> dict[tuple[str, str], Any]:
        return super().owned() | {
            key: item
            for key, item in self.live().items()
            if key[0] == "PersistentVolumeClaim"
            and item["metadata"]["labels"]["app.kubernetes.io/instance"] == "ringfence"
        }


class Flux(Application):
    """Follows the specification of a Kustomization with `prune: true`."""

    def apply(self, items: list[Any]) -> None:
        command = ("apply", "--server-side", "--force-conflicts")
        for item in items:
            is_forced = annotation(item, "kustomize.toolkit.fluxcd.io/force") == "enabled"
            if is_forced and "immutable" in self.kubectl(*command, "--dry-run=server", items=[item]).stderr:
                self.run("delete", items=[item])
        self.run(*command, items=items)

    def keeps(self, item: Any, action: str) -> bool:
        return annotation(item, "kustomize.toolkit.fluxcd.io/prune") == "disabled"
