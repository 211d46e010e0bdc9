"""The real controller manager, for the duration of one module. Other modules expect no controllers."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import Process

from ..real.apiserver import TOKEN, ApiServer
from ..real.support import program, wait_ready

CONTROLLERS = "garbagecollector,deployment,persistentvolume-binder,pvc-protection,pv-protection"


def _kubeconfig(api: ApiServer) -> str:
    cluster = {"server": str(api.base_url), "certificate-authority": str(api.ca_file)}
    return json.dumps(
        {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
    )


def _wait_for_collector(api: ApiServer, manager: Process) -> None:
    collection = "/api/v1/namespaces/default/configmaps"
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "missing", "uid": "1"}
    api.post(collection, json={"metadata": {"name": "orphan", "ownerReferences": [owner]}}).raise_for_status()
    wait_ready(manager, lambda: api.get(f"{collection}/orphan").status_code == 404)


@pytest.fixture(scope="module")
def controllers(apiserver: ApiServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    directory = tmp_path_factory.mktemp("controllers")
    (directory / "kubeconfig").write_text(_kubeconfig(apiserver))
    executable = Path(program("kube-apiserver", "kubernetes")).resolve().with_name("kube-controller-manager")
    flags = f"""--kubeconfig=kubeconfig --controllers={CONTROLLERS} --leader-elect=false --secure-port=0
        --kube-api-qps=500 --kube-api-burst=500 --flex-volume-plugin-dir=plugins"""

    manager = Process(
        [executable, *flags.split()], directory / "log", {"HOME": str(directory)}, cwd=directory
    )
    try:
        _wait_for_collector(apiserver, manager)
        yield
    finally:
        manager.kill()
