"""The gateway guide prints what it shows, with only the ports changed, and the reference is complete."""

import json
import os
import re
import tomllib

import pytest

from gateway.real.sshd import KeyPair
from harness import REPOSITORY, Api, reserve_port, wait_until
from harness.api import HTTP
from reference import rust

from .pages import blocks, read

EXPLICIT_UPSTREAM = """
[upstreams.explicit]
mode = "explicit"
url = "http://127.0.0.1:3000"
auth = { type = "bearer", secret_file = "tracker.token" }

[[upstreams.explicit.routes]]
method = "PUT"
path = "/projects/{project}/oncall"
resource = "oncall/{project}"
action = "replace"
"""
# These follow the guide's commands: a write in explicit mode, a freeze, and an approval without `exec`.
CONTROLS = """\
replace() {
  curl -s ${api/tracker/explicit}/oncall --oauth2-bearer "$bob" -X PUT -d bob -H 'Idempotency-Key: 52c8e0b7'
}
replace | jq -r .error
ringfence lease acquire --token "$bob" --scope oncall/ops --ttl 10m >/dev/null
replace
ticket() { curl -s $api/tickets --oauth2-bearer "$alice" -d "$1"; }
ringfence gateway freeze --reason drill
ticket 'Rotate logs' | jq -r .error
ringfence gateway unfreeze
echo 'rules: [{scope: tickets/**, approval: per_operation}]' >policy.yaml
ringfence policy put policy.yaml --if-match 0 >/dev/null
ticket 'Delete backups' | jq -r .error
pending() { ringfence approval list --state pending --output json | jq -r ".items[0].$1"; }
ringfence approval approve "$(pending id)" --fingerprint "$(pending fingerprint)" >/dev/null
ticket 'Delete backups'
"""
CONTROLS_OUTPUT = """\
out_of_scope
bob
frozen: gateway calls (drill) since …, by admin:…; lift it with `ringfence unfreeze …`
forbidden
not frozen
approval_pending
Disk full, Delete backups
"""


@pytest.mark.matrix
def test_guide(tmp_path, binaries, spawn, cleanup):
    ports = {"3000": str(reserve_port()), "7300": str(reserve_port())}
    env = {"PATH": f"{binaries.ringfence.parent}:{os.environ['PATH']}", "no_proxy": "*"}

    def guide(language):
        found = blocks("guides/gateway.md", language)
        return [re.sub("|".join(ports), lambda port: ports[port[0]], block) for block in found]

    def start(script):
        return spawn("bash", "-euo", "pipefail", "-c", script, cwd=tmp_path, env=env)

    def run(script):
        shell = start(script)
        assert shell.wait(120) == 0, shell.stderr
        return shell.stdout

    api, up, *commands, init = guide("sh")
    [transparent], explicit = guide("toml"), EXPLICIT_UPSTREAM.replace("3000", ports["3000"])
    cleanup.callback(start(api).kill)
    wait_until("the API listens", lambda: HTTP.get(f"http://127.0.0.1:{ports['3000']}").status_code == 401)
    (tmp_path / "gateway.toml").write_text(transparent + explicit)
    cluster = start(f"exec {up.strip()} --port 0")
    wait_until("the gateway listens", lambda: "listening" in cluster.stdout or not cluster.running)
    assert cluster.running, cluster.stderr
    output = run("".join(commands) + CONTROLS)
    expected = "".join(guide("text")) + CONTROLS_OUTPUT
    assert re.fullmatch(r"\S+".join(map(re.escape, expected.split("…"))), output), output
    assert cluster.stop() == 0

    paths = {
        "/projects/{id}": {"put": {}},
        "/users": {"get": {"tags": ["users"]}},
        "/invoices": {"get": {}},
    }
    document = {"openapi": "3.0.0", "servers": [{"url": "https://tracker.test"}], "paths": paths}
    (tmp_path / "openapi.json").write_text(json.dumps(document))
    draft = run(f"{init}cat draft.toml")
    assert re.search(r"# Guess: .+\nrepeatable = true", draft)
    assert re.findall(r'(?m)^path = "(.*)"', draft) == ["/projects/{id}", "/users"]
    assert "guesses are not reviewed" in run("ringfence gateway check --config draft.toml 2>&1")


def test_reference_examples_are_valid(tmp_path, binaries):
    (tmp_path / "web1.key").write_text(KeyPair().private)
    (tmp_path / "billing.token").write_text("billing-secret")
    examples = "".join(['listen = "127.0.0.1:0"\n', *blocks("reference/gateway.md", "toml")])
    (tmp_path / "gateway.toml").write_text(examples.replace("ssh-ed25519 AAAA...", KeyPair().public))
    binaries.cli("gateway", "check", "--offline", "--config", tmp_path / "gateway.toml")


def test_admission_example(tmp_path, cluster):
    admin, policy = cluster.role("admin"), tmp_path / "policy.yaml"
    [example] = [block for block in blocks("reference/policies.md", "yaml") if "[admit]" in block]
    policy.write_text(example)
    version = admin.send("GET", "/v1/policies").headers["etag"].strip('"')
    cluster.cli("policy", "put", policy, "--if-match", version, token=admin.token)
    exempt, held = (
        cluster.role("orchestrator", name).call(
            "POST", "/v1/runs", {"name": "triage", "allow": ["tickets/ops"]}
        )
        for name in ("ci", "chatbot")
    )
    [approval] = admin.call("GET", "/v1/approvals")["items"]
    shown = cluster.cli("approval", "show", approval["id"], token=cluster.role("approver").token).stdout
    assert all(text in shown for text in ("chatbot", "triage", "tickets/ops")), shown

    cluster.cli("gateway", "freeze", token=admin.token)
    assert admin.call("GET", f"/v1/runs/{held['id']}")["state"] == "revoked"
    Api(cluster.urls, exempt["token"]).acquire("tickets/ops")


def test_reference_names_every_header():
    pattern = r'(?:set|header)\([^"\n]+"(ringfence-[\w-]+)"'
    names = set(re.findall(pattern, rust.read("crates/gateway/src/**/*.rs")))
    spans = " ".join(re.findall(r"`([^`\n]+)`", read("reference/gateway.md")))
    assert names
    assert not names - set(re.findall(r"[\w-]+", spans.lower()))


@pytest.mark.parametrize("preset", ["s3", "git", "kubernetes", "terraform", "github", "stripe"])
def test_every_action_of_a_preset_is_listed(preset):
    directory = REPOSITORY / "crates/gateway/src/protocols" / preset
    routes = tomllib.loads((directory / "routes.toml").read_text())["routes"]
    names = {route.get("action", "read") for route in routes}
    section = read("reference/presets.md").split(f"\n## {preset}\n")[1].split("\n## ")[0]
    assert not names - set(re.findall(r"`(\w+)`", section))


@pytest.mark.parametrize(
    ("row", "constant"),
    [("Forwarded", "STANDARD"), ("Ignored", "IGNORED"), ("Never forwarded", "NEVER_FORWARDED")],
)
def test_header_lists_of_transparent_mode_are_exact(row, constant):
    [names] = re.findall(rf'const {constant}: &str =\s+"([^"]+)"', rust.read("crates/*/src/**/headers.rs"))
    [listed] = re.findall(rf"(?m)^\| {row} \| (.*) \|$", read("reference/gateway.md"))
    assert re.findall(r"`([^`]+)`", listed) == names.replace("\\", "").split()
