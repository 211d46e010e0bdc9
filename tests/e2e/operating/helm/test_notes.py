"""The commands that `helm install` prints create the files that the nodes are configured with."""

import base64
import os
import re
import subprocess
import tomllib
from pathlib import Path

import pytest
from cryptography import x509

from gateway.real.support import program
from harness.process import environment

from .chart import CHART

pytestmark = pytest.mark.long


def test_notes_match_a_release_with_other_names(tmp_path, binaries, control_plane):
    tools = [binaries.ringfence, program("helm", "helm"), program("kubectl", "kubernetes")]
    path = ":".join([*(str(Path(tool).parent) for tool in tools), os.environ["PATH"]])
    env = environment({"PATH": path, "HOME": str(tmp_path), "KUBECONFIG": str(control_plane.kubeconfig)})

    def run(script):
        return subprocess.check_output(["bash", "-ec", script], cwd=tmp_path, env=env, text=True)

    values = "founders=5,clusterName=eu,clusterDomain=k8s.example,keysSecret=keys"
    notes = run(f"helm install leases {CHART} --namespace notes --create-namespace --set {values}")
    run(re.search(r"(?ms)^  ringfence cluster init.*?(?=^\S)", notes)[0])

    keys = control_plane.list("notes", "secrets")["keys"]["data"]
    files = control_plane.list("notes", "configmaps")["leases-ringfence"]["data"]
    for ordinal in range(5):
        config = tomllib.loads(files[f"leases-ringfence-{ordinal}.toml"])
        shared = [
            config["auth"]["operator_token_file"],
            config["audit"]["key_file"],
            *config["signing"]["key_files"],
        ]
        assert {*shared, *config["tls"].values()} <= keys.keys()
        certificate = x509.load_pem_x509_certificate(base64.b64decode(keys[config["tls"]["api_cert_file"]]))
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert set(names.get_values_for_type(x509.DNSName)) >= {
            config["api"]["advertise"].removesuffix(":7101"),
            f"node-{ordinal + 1}.eu.ringfence.internal",
            "leases-ringfence.notes.svc",
        }
