"""The chart renders what its values say, and rejects bad ones."""

import tomllib

import pytest

from .chart import GATEWAY, documented_values, helm, render, variants


def node_configs(values):
    files = render(values)["ConfigMap", "ringfence"]["data"]
    return [tomllib.loads(text) for name, text in sorted(files.items()) if name.endswith(".toml")]


@pytest.mark.matrix_except("all-features")
@pytest.mark.parametrize("variant", variants())
def test_lint_passes(variant):
    result = helm("lint", "--strict", values=variants()[variant])
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.matrix_except("ids0-*", "ids2-*")
@pytest.mark.parametrize(
    ("ids", "forms"),
    [([], True), ([1, 2, 3], True), ([1, 2, 4], False), ([4, 5, 6], False), ([1, 2, 3, 4, 1_000_000], False)],
)
def test_only_the_founding_list_forms_a_cluster(ids, forms):
    configs = node_configs({"nodeIds": ids})
    assert [config["node"]["id"] for config in configs] == (ids or [1, 2, 3])
    assert {config["cluster"]["auto_bootstrap"] for config in configs} == {forms}


@pytest.mark.matrix
def test_pods_restart_for_a_new_configuration_but_not_for_new_ids():
    def template(values):
        return render(values)["StatefulSet", "ringfence"]["spec"]["template"]

    assert template({}) == template({"nodeIds": [1, 2, 4, 5, 6]}) != template(documented_values())
    assert template({}) != template({"node": {"config": {"raft": {"election_ms": 500}}}})
    assert template({}) == template({"autoBootstrap": False})
    assert template({}) != template({"proxy": {"url": "http://proxy.test:3128"}})


def test_founders_form_no_cluster_without_auto_bootstrap():
    assert {config["cluster"]["auto_bootstrap"] for config in node_configs({"autoBootstrap": False})} == {
        False
    }


def test_restore_job_gets_its_options():
    def options(**values):
        job = render({"restore": {"file": "a.backup", **values}})["Job", "ringfence-restore"]
        return job["spec"]["template"]["spec"]["containers"][0]["args"][5:]

    assert options() == []
    assert options(freeze=False, fenceAbove=str(2**53 + 1)) == [
        "--freeze=false",
        f"--fence-above={2**53 + 1}",
    ]


def test_node_config_is_merged_and_keeps_its_types():
    extra = documented_values()["node"]["config"] | {
        "raft": {"snapshot_every": 2_000_000},
        "audit": {"keep_days": 30},
        "signing": {"key_files": ['new "<key>".pem', "signing.pem"]},
        "metrics": {"require_token": False},
    }
    config = node_configs({"node": {"config": extra}})[0]
    assert config["audit"].pop("key_file") == "audit.key"
    assert {section: config[section] for section in extra} == extra
    assert isinstance(config["raft"]["snapshot_every"], int)


@pytest.mark.matrix_except("*-replicas", "*-gives ID 3 *", "*-put credentials in *")
@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replicas": 5}, "replicas"),
        ({"founders": 2}, "founders"),
        ({"nodeIds": [1, 4, 4]}, "nodeIds"),
        ({"nodeIds": [1, 2]}, "list at least 3"),
        ({"nodeIds": [1, 3, 4]}, "gives ID 3 to pod 1, but it belongs to pod 2"),
        ({"backup": {"keep": 0}}, "keep"),
        (
            {"node": {"config": {"cluster": {"auto_bootstrap": True}}}},
            "cluster.auto_bootstrap, which the chart",
        ),
        (
            {"node": {"env": [{"name": "RINGFENCE_NODE_ID", "value": "1"}]}},
            "RINGFENCE_NODE_ID, which the chart",
        ),
        ({"node": {"config": {"tls": {"require_client_cert": True}}}}, "no client certificate"),
        ({"gateway": {"enabled": True}}, "--set-file gateway.config"),
        ({"gateway": GATEWAY | {"config": 'listen = "127.0.0.1:7300"'}}, "sets listen, which the chart"),
        ({"gateway": GATEWAY | {"tokenSecret": ""}}, "gateway.tokenSecret is empty"),
        ({"gateway": GATEWAY | {"tlsSecret": ""}}, "exactly one of"),
        ({"gateway": GATEWAY | {"insecurePlaintext": True}}, "exactly one of"),
        ({"gateway": GATEWAY | {"config": GATEWAY["config"] + "[tls]"}}, "sets tls, which the chart"),
        ({"gateway": GATEWAY | {"upstreams": {"billing": {"preset": "stripe"}}}}, "billing is in both"),
        ({"gateway": {"extraPorts": [{"port": 7301}]}}, "extraPorts"),
        ({"commonLabels": {"app.kubernetes.io/name": "x"}}, "commonLabels sets app.kubernetes.io/name"),
        ({"node": {"podLabels": {"ringfence-founders": "5"}}}, "node.podLabels sets ringfence-founders"),
        ({"node": {"extraVolumes": [{"name": "backups", "emptyDir": {}}]}}, "has the name backups"),
        ({"backup": {"extraVolumes": [{"name": "profile", "emptyDir": {}}]}}, "has the name profile"),
        ({"gateway": {"extraVolumeMounts": [{"name": "a", "mountPath": "/tmp/"}]}}, "has the path /tmp"),
        (
            {"node": {"extraVolumeMounts": [{"name": "a", "mountPath": "/var/lib/ringfence/data"}]}},
            "has the path",
        ),
        ({"gateway": {"spoolVolume": {"size": "20Gi"}}}, "spoolVolume"),
        (
            {"gateway": GATEWAY | {"upstreams": {"files": {"listen": "0.0.0.0:7301"}}}},
            "add 7301 to gateway.extraPorts",
        ),
        ({"node": {"config": {"oidc": {"client_id": 123456789012345678}}}}, "put it in quotes"),
        ({"fullnameOverride": "a" * 41}, "at most 40 characters"),
        ({"proxy": {"url": "proxy.test:3128"}}, "proxy.url must be"),
        ({"proxy": {"url": "http://user:secret@proxy.test"}}, "put credentials in proxy.username"),
        ({"proxy": {"url": "http://proxy.test", "username": "user"}}, "proxy.passwordSecret"),
        ({"proxy": {"exclude": ["internal.test"]}}, "proxy.url is empty"),
        ({"restore": {"fenceAbove": 2**53 + 1}}, "fenceAbove"),
        ({"restore": {"fenceAbove": "1e15"}}, "fenceAbove"),
        ({"restore": {"file": "a.backup"}, "backup": {"enabled": False}}, "no backup volume"),
    ],
)
def test_bad_values_are_rejected(values, message):
    result = helm("template", "ringfence", values=values)
    assert result.returncode != 0 and message in result.stderr, result.stderr


@pytest.mark.matrix
def test_long_release_name_is_rejected():
    assert "choose another release name" in helm("template", "a" * 31, values={}).stderr
