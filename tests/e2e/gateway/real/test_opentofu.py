"""OpenTofu's HTTP backend reads a whole state and writes it back."""

import pytest

from harness.gateway import Reply

from .support import holder, program, run_client

pytestmark = pytest.mark.matrix

PASSWORD = "state-store-7Qx9Lm4Vw"
BACKEND = """
terraform {
  backend "http" {}
}
"""
# The attribute is set once, and from then on exists only in the state.
RESOURCE = """
resource "terraform_data" "%s" {
  input = "%s"
  lifecycle { ignore_changes = all }
}
"""


@pytest.fixture
def apply(make_gateway, upstream, tenant, tmp_path):
    def store(request):
        return Reply(200, upstream.writes[-1].body) if upstream.writes else Reply(404)

    upstream.default = store
    config = f"""
        [upstreams.states]
        mode = "explicit"
        url = "{upstream.url}"
        auth = {{ type = "basic", username = "tofu", secret_file = "password" }}
        headers = ["Content-MD5"]

        [[upstreams.states.routes]]
        method = "GET"
        path = "/prod"
        resource = "states/prod"

        [[upstreams.states.routes]]
        method = "POST"
        path = "/prod"
        resource = "states/prod"
        action = "replace"
        key_optional = true
    """
    env = {
        "TF_HTTP_ADDRESS": make_gateway(config, {"password": PASSWORD}).url + "/states/prod",
        "TF_HTTP_USERNAME": "agent",
        "TF_HTTP_PASSWORD": holder(tenant, "states/prod").api.token,
        "CHECKPOINT_DISABLE": "1",
    }
    home, tofu = tmp_path / "tofu", program("tofu", "opentofu")
    home.mkdir()
    (home / "backend.tf").write_text(BACKEND)
    initialized = run_client(home, tofu, "init", **env)
    assert initialized.returncode == 0, initialized.stderr

    def add_resource(name, value):
        (home / f"{name}.tf").write_text(RESOURCE % (name, value))
        return run_client(home, tofu, "apply", "-auto-approve", "-no-color", **env)

    return add_resource


def stored_inputs(upstream):
    resources = upstream.writes[-1].json()["resources"]
    return {each["name"]: each["instances"][0]["attributes"]["input"]["value"] for each in resources}


def test_state_with_the_password_is_not_overwritten_with_its_mask(apply, upstream):
    assert apply("first", PASSWORD).returncode == 0
    second = apply("second", "other")
    assert stored_inputs(upstream) == {"first": PASSWORD}
    assert second.returncode != 0 and "400" in second.stderr
