"""kube-apiserver accepts the chart, with strict field validation and the restricted Pod Security level."""

import pytest

from .chart import render, variants

pytestmark = pytest.mark.long

STRICT = {"fieldValidation": "Strict"}


def collection(namespace, item):
    root = "api" if item["apiVersion"] == "v1" else "apis"
    return f"/{root}/{item['apiVersion']}/namespaces/{namespace}/{item['kind'].lower()}s"


def pods(objects):
    """Yield a pod for each workload, because Pod Security rejects only pods."""
    for item in objects:
        spec = item.get("spec", {})
        if template := spec.get("jobTemplate", {}).get("spec", spec).get("template"):
            for claim in spec.get("volumeClaimTemplates", []):
                name = claim["metadata"]["name"]
                template["spec"]["volumes"].append(
                    {"name": name, "persistentVolumeClaim": {"claimName": name}}
                )
            template["metadata"]["name"] = item["metadata"]["name"]
            yield {"apiVersion": "v1", "kind": "Pod", **template}


@pytest.fixture
def submit(control_plane, namespace):
    def post(item):
        # Admission rejects a pod whose account does not exist.
        dry_run = {} if item["kind"] == "ServiceAccount" else {"dryRun": "All"}
        return control_plane.client.post(collection(namespace, item), json=item, params=STRICT | dry_run)

    return post


@pytest.mark.parametrize(
    ("variant", "workloads"), [("default", 2), ("all-features", 3), ("restore", 4), ("conventions", 4)]
)
def test_objects_and_their_pods_are_accepted_without_warnings(namespace, submit, variant, workloads):
    objects = render(variants()[variant], namespace).values()
    responses = [submit(item) for item in objects] + [submit(pod) for pod in pods(objects)]
    assert len(responses) == len(objects) + workloads
    for response in responses:
        assert response.is_success, response.text
        assert "warning" not in response.headers


def test_unknown_fields_and_privileges_are_rejected(namespace, submit):
    pod = next(pods(render({"securityContext": {"allowPrivilegeEscalation": True}}, namespace).values()))
    assert "violates PodSecurity" in submit(pod).text
    pod["spec"]["unknown"] = True
    assert "unknown field" in submit(pod).text


def test_founders_cannot_change(control_plane, namespace):
    three, five = (render({"founders": count}, namespace)["StatefulSet", "ringfence"] for count in (3, 5))
    control_plane.client.post(collection(namespace, three), json=three).raise_for_status()
    response = control_plane.client.put(f"{collection(namespace, five)}/ringfence", json=five)
    assert response.status_code == 422 and "updates to statefulset spec" in response.text
