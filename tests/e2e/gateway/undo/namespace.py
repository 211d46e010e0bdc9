"""Manifests that refer to each other, and a namespace whose objects are addressed as `PLURAL/NAME`."""

from dataclasses import dataclass
from typing import Any

from harness import wait_until

from .stores import MERGE_PATCH, ConfigMaps, Send

Manifest = dict[str, Any]
API_VERSIONS = {
    "cronjobs": "batch/v1",
    "deployments": "apps/v1",
    "horizontalpodautoscalers": "autoscaling/v2",
    "ingresses": "networking.k8s.io/v1",
    "jobs": "batch/v1",
    "replicasets": "apps/v1",
    "statefulsets": "apps/v1",
}
LISTED = ("configmaps", "deployments", "secrets", "services", "statefulsets")


def pods(*sources: str, image: str = "v1") -> Manifest:
    """Return the part of a workload's `spec` that takes its environment from ConfigMaps and Secrets."""
    fields = {"configmaps": "configMapRef", "secrets": "secretRef"}
    env = [{fields[plural]: {"name": name}} for plural, name in (each.split("/") for each in sources)]
    return {"template": {"spec": {"containers": [{"name": "main", "image": image, "envFrom": env}]}}}


def workload(app: str, *sources: str) -> Manifest:
    template = pods(*sources)["template"] | {"metadata": {"labels": {"app": app}}}
    return {"selector": {"matchLabels": {"app": app}}, "template": template}


def service(app: str, node_port: int | None = None) -> Manifest:
    return {"type": "NodePort", "selector": {"app": app}, "ports": [{"port": 80, "nodePort": node_port}]}


def owned_by(owner: Manifest, **flags: bool) -> Manifest:
    reference = {name: (owner | owner["metadata"])[name] for name in ("apiVersion", "kind", "name", "uid")}
    return {"ownerReferences": [reference | flags]}


class Namespace(ConfigMaps):
    def url(self, address: str) -> str:
        plural = address.partition("/")[0]
        if plural == "persistentvolumes":
            return f"/api/v1/{address}"
        base = f"/apis/{API_VERSIONS[plural]}" if plural in API_VERSIONS else "/api/v1"
        return f"{base}/namespaces/{self.namespace}/{address}"

    def resource(self, address: str) -> str:
        plural, name = address.split("/")
        group = f".{API_VERSIONS[plural].partition('/')[0]}" if plural in API_VERSIONS else ""
        return f"{self.upstream}/{self.namespace}/{plural}{group}/{name}"

    def find(self, address: str) -> Any:
        return self.get(self.url(address))

    def collected(self) -> dict[str, Manifest]:
        """Return the objects once the garbage collector has deleted those whose owners are gone."""
        objects: dict[str, Manifest] = {}

        def has_no_orphans() -> bool:
            objects.clear()
            for plural in LISTED:
                objects.update(
                    {f"{plural}/{it['metadata']['name']}": it for it in self.find(plural)["items"]}
                )

            metadata = [each["metadata"] for each in objects.values()]
            owners = {owner["uid"] for each in metadata for owner in each.get("ownerReferences", [])}
            return owners <= {each["uid"] for each in metadata}

        wait_until("the garbage is collected", has_no_orphans, 60)
        return objects

    def state(self) -> dict[str, Manifest]:
        """Return the parts of each object that an undo must bring back."""
        return {
            address: {
                "spec": each.get("spec", {}),
                "data": each.get("data", {}),
                "owners": [owner["name"] for owner in each["metadata"].get("ownerReferences", [])],
            }
            for address, each in self.collected().items()
        }


@dataclass(frozen=True)
class Editor:
    """Writes objects as a run, or directly."""

    store: Namespace
    send: Send

    def create(self, address: str, metadata: Manifest | None = None, **fields: object) -> Any:
        plural, name = address.split("/")
        body = {"metadata": {"name": name, **(metadata or {})}, **fields}
        return self.send("POST", self.store.url(plural), body).json()

    def patch(self, address: str, **fields: object) -> None:
        self.send("PATCH", self.store.url(address), fields, MERGE_PATCH)

    def delete(self, *addresses: str) -> None:
        for address in addresses:
            self.send("DELETE", self.store.url(address))
