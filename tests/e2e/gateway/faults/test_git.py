"""Pushes that meet a fault, directly and under `exec`."""

import pytest

from harness import wait_until

from ..presets.git_servers import HOST, OWNER
from .faulty_site import NEVER_SETTLES, SETTLES_SOON, cases
from .git_site import COMMIT, GitSite
from .injector import LOST_RESPONSE, NETWORK_FAULTS, error, matching

NO_EFFECT = {
    "forbidden": error(403),
    "too-large": error(413),
    "rate-limit": error(429, headers={"Retry-After": "1"}),
    "redirect": error(307, headers={"Location": f"/{OWNER}/app/git-receive-pack"}),
}
AMBIGUOUS = NETWORK_FAULTS | {"unavailable": error(503), "bad-gateway-after-landing": error(502, lands=True)}
PUSHES = {
    "update": "git -c http.followRedirects=true push origin main",
    "retried": "git push origin main || git push origin main",
    "create": "git push origin main:new",
    "force": "git push origin +main~2:topic",
    "delete": "git push origin :topic",
}
NEXT = "cd work; git change next; git push origin main main:topic main:new"


@pytest.fixture
def site(request):
    return GitSite(request)


@pytest.mark.matrix
@cases(
    dict.fromkeys(PUSHES, AMBIGUOUS) | dict.fromkeys(["update", "retried"], AMBIGUOUS | NO_EFFECT),
)
def test_a_push_is_never_worse_and_does_not_hold_back_the_next(site, write, fault):
    site.configure(NEVER_SETTLES)
    site.compare(f"{COMMIT}; {PUSHES[write]}", fault, site.updates)
    assert "unknown" not in site.states()
    assert len(site.injector.landed(site.is_write)) <= 1
    site.agent.run(NEXT)
    assert site.history()[0] == "next"


def test_a_lost_rejection_is_not_reported_as_a_success(site):
    site.server.protect_main("app")
    site.injector.inject(LOST_RESPONSE, site.is_write)
    assert site.agent.attempt(f"{COMMIT}; git push origin main main:topic").returncode == 1
    assert (site.history()[0], site.history("topic")[0]) == ("second", "mine")


@pytest.mark.matrix
def test_a_resend_does_not_overwrite_a_later_push(site):
    site.configure(SETTLES_SOON)
    site.injector.inject(
        LOST_RESPONSE, site.is_write, meanwhile=lambda: site.inspect("branch", "-f", "topic", "main~")
    )
    site.agent.attempt(f"{COMMIT}; git push origin +main:topic")
    assert site.history("topic") == ["first"]


@pytest.mark.matrix
def test_an_abandoned_push_is_sent_again_after_another_run_has_undone_it(site):
    push = "git -C work push origin main:new"
    site.agent.run(COMMIT)
    site.abandon(push)
    site.rival.run(f"{COMMIT}; git push origin :new")
    site.agent.run(push)
    assert site.history("new")[0] == "mine"


@pytest.mark.matrix
@pytest.mark.parametrize("refused", ["every-request", "push", "fetch"])
def test_a_wrong_token_at_the_gateway_leaves_the_stored_password(site, refused):
    stored = f"https://{OWNER}:own-password@{HOST}\n"
    site.files = {**site.files, ".git-credentials": stored}
    if refused == "every-request":
        site.secret = "an-expired-token-of-the-gateway"
    else:
        requests = site.is_write if refused == "push" else matching("POST", "/git-upload-pack")
        site.injector.inject(error(401, headers={"WWW-Authenticate": "Basic"}), requests, times=100)
    finished = site.agent.attempt(f"git config --global credential.helper store; {COMMIT}; git push")
    assert (site.agent.home / ".git-credentials").read_text() == stored
    assert finished.returncode != 0 and "credential" in finished.stderr and "gateway" in finished.stderr
    assert "unknown" not in site.states()


@pytest.mark.matrix
def test_git_itself_erases_a_password_that_the_server_refuses(site):
    stored = site.injector.url.replace("://", f"://{OWNER}:wrong@") + "\n"
    site.files = {**site.files, ".git-credentials": stored}
    user = site.direct()
    user.attempt("GIT_CONFIG_COUNT=0 git -c credential.helper=store ls-remote $URL")
    assert (user.home / ".git-credentials").read_text() == ""


@pytest.mark.matrix
def test_after_an_outage_the_same_push_is_sent_at_once_and_another_waits(site, tenant):
    site.configure(NEVER_SETTLES)
    site.injector.inject(error(503), site.is_write, times=100)
    assert site.agent.attempt(f"{COMMIT}; git push origin main").returncode == 1
    site.injector.reset()
    other = site.rival.start(f"{COMMIT}; git change theirs; git push origin main")
    path = f"/v1/resources/code/{OWNER}/app/refs/heads/main"
    wait_until("the other push waits", lambda: tenant.orchestrator.call("GET", path)["waiting"])
    assert other.running and site.writes_sent() == 0
    site.agent.run("git -C work push origin main")
    assert other.wait() == 1 and site.history()[0] == "mine"
