"""The chart takes the values that charts usually have."""

import re
import shutil
import tomllib

import pytest
import yaml

from docs.pages import blocks

from .chart import CHART, GATEWAY, PAGE, conventional_pod, documented_values, render, variants


def pod(item):
    return item["spec"].get("jobTemplate", item)["spec"]["template"]


def gateway_config(values):
    return render(values)["ConfigMap", "ringfence-gateway"]["data"]["gateway.toml"]


@pytest.mark.matrix
def test_every_object_has_the_namespace_and_the_common_metadata():
    values = variants()["conventions"]
    for item in render(values, namespace="123").values():
        assert item["metadata"]["namespace"] == "123"
        assert item["metadata"]["labels"].items() >= values["commonLabels"].items()
        assert item["metadata"]["annotations"].items() >= values["commonAnnotations"].items()


def test_common_annotations_do_not_unprotect_a_claim():
    key = "argocd.argoproj.io/sync-options"
    objects = render({"commonAnnotations": {key: "Replace=true"}, "restore": {"file": "a.backup"}})
    claims = [item for (kind, _), item in objects.items() if kind == "PersistentVolumeClaim"]
    assert [claim["metadata"]["annotations"][key] for claim in claims] == ["Prune=false,Delete=false"] * 2


@pytest.mark.matrix_except("workload0-*")
@pytest.mark.parametrize(
    ("workload", "metadata_of", "spec_of"),
    [
        (("StatefulSet", "ringfence"), "node", "node"),
        (("Deployment", "ringfence-gateway"), "gateway", "gateway"),
        (("CronJob", "ringfence-backup"), "backup", "backup"),
        (("Job", "ringfence-restore-2"), "backup", "node"),
    ],
)
def test_each_pod_gets_the_values_of_its_component(workload, metadata_of, spec_of):
    values = variants()["conventions"]
    template, given = pod(render(values)[workload]), values[spec_of]
    metadata, spec = template["metadata"], template["spec"]
    assert metadata["labels"].items() >= (values["commonLabels"] | {"pod": metadata_of}).items()
    assert metadata["annotations"].items() >= (values["commonAnnotations"] | {"pod": metadata_of}).items()
    assert spec["serviceAccountName"] == "ringfence" and not spec["automountServiceAccountToken"]
    assert spec["affinity"]["nodeAffinity"] == given["affinity"]["nodeAffinity"]
    assert spec["topologySpreadConstraints"] == given["topologySpreadConstraints"]
    assert [each["name"] for each in spec["initContainers"]] == [
        each["name"] for each in given["initContainers"]
    ]
    container, *others = spec["containers"]
    assert [each["name"] for each in others] == ([] if "Job" in workload[0] else ["logs"])
    assert given["env"][0] in container["env"] and container["envFrom"] == given["envFrom"]
    assert given["extraVolumes"][0] in spec["volumes"]
    assert given["extraVolumeMounts"][0] in container["volumeMounts"]


@pytest.mark.matrix
def test_affinity_is_added_to_the_anti_affinity():
    template = pod(render({"node": conventional_pod("node")})["StatefulSet", "ringfence"])
    required = template["spec"]["affinity"]["podAntiAffinity"][
        "requiredDuringSchedulingIgnoredDuringExecution"
    ]
    assert [term["topologyKey"] for term in required] == ["kubernetes.io/hostname", "rack"]


@pytest.mark.matrix
def test_gateway_can_have_its_own_account_and_image():
    gateway = GATEWAY | {"serviceAccountName": "writer", "image": {"repository": "with-mcp"}}
    objects = render({"serviceAccount": {"name": "shared"}, "image": {"tag": "1"}, "gateway": gateway})
    specs = [
        pod(objects[key])["spec"]
        for key in [("StatefulSet", "ringfence"), ("Deployment", "ringfence-gateway")]
    ]
    assert [spec["serviceAccountName"] for spec in specs] == ["shared", "writer"]
    assert [spec["containers"][0]["image"] for spec in specs] == ["ringfence:1", "with-mcp:1"]
    assert "ServiceAccount" not in {kind for kind, _ in objects}


def test_new_values_change_no_immutable_field():
    def immutable(objects):
        fields = ("selector", "serviceName", "volumeClaimTemplates")
        return {
            key: [item["spec"].get(name) for name in fields]
            for key, item in objects.items()
            if "spec" in item
        }

    plain = immutable(render({"gateway": GATEWAY}))
    assert plain.items() <= immutable(render(variants()["conventions"])).items()


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("values", "name"),
    [
        ({}, "prod-ringfence"),
        ({"nameOverride": "locks"}, "prod-locks"),
        ({"fullnameOverride": "locks"}, "locks"),
    ],
)
def test_names_can_be_overridden(values, name):
    objects = render(variants()["conventions"] | values, release="prod")
    assert all(each.removeprefix("data-").startswith(name) for _, each in objects)
    config = tomllib.loads(objects["ConfigMap", name]["data"][f"{name}-0.toml"])
    assert config["peer"]["advertise"] == f"{name}-0.{name}-nodes.ringfence.svc.cluster.local:7201"
    selector = objects["Service", name]["spec"]["selector"]
    assert selector["app.kubernetes.io/name"] == values.get("nameOverride", "ringfence")
    assert selector.items() <= pod(objects["StatefulSet", name])["metadata"]["labels"].items()


@pytest.mark.matrix
def test_chart_works_as_a_dependency(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/ringfence")
    dependency = {"name": "ringfence", "version": "*", "condition": "ringfence.enabled"}
    second = dependency | {"alias": "staging", "condition": "staging.enabled"}
    parent = {
        "apiVersion": "v2",
        "name": "platform",
        "version": "1.0.0",
        "dependencies": [dependency, second],
    }
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))

    def clusters(enabled):
        staging = {"enabled": True, "nameOverride": "staging"}
        values = {"global": {"region": "eu"}, "ringfence": {"enabled": enabled}, "staging": staging}
        return {
            name for kind, name in render(values, release="prod", chart=tmp_path) if kind == "StatefulSet"
        }

    assert clusters(enabled=True) == {"prod-ringfence", "prod-staging"}
    assert clusters(enabled=False) == {"prod-staging"}


def test_the_restore_deletes_only_the_claims_of_its_own_alias(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/ringfence")
    dependencies = [{"name": "ringfence", "version": "*", "alias": alias} for alias in ("eu", "us")]
    parent = {"apiVersion": "v2", "name": "platform", "version": "1.0.0", "dependencies": dependencies}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    values = {alias: {"fullnameOverride": alias} for alias in ("eu", "us")}

    objects = render(values, release="prod", chart=tmp_path)

    # A claim gets the labels of its StatefulSet's selector.
    eu, us = (objects["StatefulSet", alias]["spec"]["selector"]["matchLabels"] for alias in ("eu", "us"))
    command = re.search(r"delete pvc --selector (\S+)", "".join(blocks(PAGE, "sh")))[1]
    keys = [term.partition("=")[0] for term in command.split(",")]
    assert [eu[key] for key in keys] != [us[key] for key in keys]


def test_example_gateway_passes_the_check(binaries, tmp_path):
    example = documented_values("gateway")["gateway"]
    values = {"gateway": GATEWAY | example | {"config": "", "tlsSecret": "", "insecurePlaintext": True}}
    file = tmp_path / "gateway.toml"
    file.write_text(gateway_config(values))
    for name in ("files.id", "files.secret"):
        (tmp_path / name).write_text(f"the-content-of-{name}")
    assert tomllib.loads(file.read_text())["upstreams"] == example["upstreams"]
    assert "files/logs/a" in binaries.cli("gateway", "check", "--config", file, "PUT", "/files/logs/a").stdout

    objects = render(values)
    assert [port["port"] for port in objects["Service", "ringfence-gateway"]["spec"]["ports"]] == [7300, 7301]
    volumes = pod(objects["Deployment", "ringfence-gateway"])["spec"]["volumes"]
    assert {"name": "spool", **example["spoolVolume"]} in volumes


@pytest.mark.matrix
def test_upstreams_in_text_and_in_yaml_are_combined():
    route = {"method": "POST", "timeout_ms": 3_600_000, "lookup": {"expect": {"/0/id": "{operation}"}}}
    upstreams = {"api.v2": {"routes": [route]}}
    text = GATEWAY["config"] + 'listen = "0.0.0.0:7301"\n'
    config = tomllib.loads(gateway_config({"gateway": GATEWAY | {"config": text, "upstreams": upstreams}}))
    assert config["upstreams"] == tomllib.loads(text)["upstreams"] | upstreams


@pytest.mark.matrix
def test_proxy_section_of_a_component_replaces_the_shared_one():
    own = {"url": "http://own.test:3128"}
    text = GATEWAY["config"] + f'[proxy]\nurl = "{own["url"]}"\n'
    values = documented_values("proxy") | {
        "node": {"config": {"proxy": own}},
        "gateway": GATEWAY | {"config": text},
    }
    node = render(values)["ConfigMap", "ringfence"]["data"]["ringfence-0.toml"]
    assert tomllib.loads(node)["proxy"] == tomllib.loads(gateway_config(values))["proxy"] == own
