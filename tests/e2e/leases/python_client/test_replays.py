"""The replay of a request whose first response was lost can lack a secret or a credential."""

import pytest
import ringfence

from harness.api import Api
from harness.gateway import DROP

from .support import SCOPE

TOKEN = {"name": "new", "role": "auditor"}


def lose_first_response(relay, suffix, meanwhile=lambda: None):
    def after(request):
        if request.path.endswith(suffix) and len(relay.to(request.path)) == 1:
            meanwhile()
            return DROP
        return None

    relay.after = after


def new_tokens(tenant):
    return [each["id"] for each in tenant.admin.items("/v1/tokens") if each["name"] == TOKEN["name"]]


@pytest.mark.parametrize("caller", ["sdk", "harness"])
def test_token_whose_secret_was_lost_is_replaced(tenant, connect, relay, caller):
    lose_first_response(relay, "/tokens")
    create = connect("admin", relay.url).request if caller == "sdk" else tenant.admin.at(relay.url).call
    token = create("POST", "/v1/tokens", TOKEN)

    assert new_tokens(tenant) == [token["id"]]
    assert Api(tenant.cluster.urls, token["secret"]).send("GET", "/v1/runs").is_success


def test_token_under_the_callers_key_is_kept(tenant, connect, caplog):
    admin = connect("admin")
    first, replay = (admin.request("POST", "/v1/tokens", TOKEN, key="set-up-the-auditor") for _ in range(2))

    assert first["secret"] and not replay["secret"] and new_tokens(tenant) == [first["id"]]
    assert caplog.text.count("revoke the token and create another") == 1


@pytest.mark.matrix
def test_secrets_that_are_always_lost_leave_no_token(tenant, connect, relay):
    relay.after = lambda request: DROP if len(relay.to(request.path)) % 2 else None
    with pytest.raises(ringfence.Unavailable, match="create the token again"):
        connect("admin", relay.url).request("POST", "/v1/tokens", TOKEN)
    assert new_tokens(tenant) == []


def test_run_that_ends_before_its_replay_is_reported(client, connect, relay):
    def revoke():
        connect("admin").revoke_run(next(client.runs())["id"], reason="test")

    lose_first_response(relay, "/runs", revoke)
    with pytest.raises(ringfence.Gone, match="start another run"):
        connect(url=relay.url).run().start()


@pytest.mark.matrix
def test_attempt_that_is_replaced_before_its_replay_has_lost_its_lease(client, connect, relay, cleanup):
    job = client.assign_job("job", SCOPE)
    lose_first_response(relay, "/take", lambda: cleanup.enter_context(client.take(job, attempt=2)))
    with pytest.raises(ringfence.LeaseLost), connect(url=relay.url).take(job, attempt=1):
        pass
