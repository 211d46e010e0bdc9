"""GitHub's clients meet faults, directly and under `exec`."""

import re
from contextlib import closing

import pytest

from harness import Api, wait_until
from harness.gateway import Reply

from ..collisions.github_site import ENV, ISSUE, REPOSITORY, github_certificate, populate  # noqa: F401
from ..collisions.rows import Case
from ..presets.exec_support import output
from ..presets.github_mock import TOKEN, GitHub
from ..presets.github_network import Tunnel
from ..presets.github_state import FIRST_COMMIT, HOST
from .faulty_site import NEVER_SETTLES, SETTLES_SOON, FaultySite, cases
from .github_clients import CLIENTS, request
from .injector import LOST_RESPONSE, NETWORK_FAULTS, Fault, error, matching

pytestmark = pytest.mark.matrix


def mutation(name, fields):
    return f"mutation {{ {name}(input: {{{fields}}}) {{ clientMutationId }} }}"


def gh_mutation(name, fields):
    return f"gh api graphql -f query='{mutation(name, fields)}'"


def put_file(name, content="bmV3"):
    return f"gh api -X PUT {REPOSITORY}/contents/{name} -f message=add -f branch=main -f content={content}"


def moved(received):
    location = received.path.replace(REPOSITORY, "repositories/41")
    return Reply(307, {"message": "Moved"}, {"Location": f"https://{received.headers['host']}{location}"})


# Each request, and the number of its effects on the repository.
WRITES = {
    "create": (("POST", f"{REPOSITORY}/issues", {"title": "new"}), lambda it: len(it.issues) - 2),
    "edit": (("PATCH", ISSUE, {"title": "new"}), lambda it: it.find(1).title == "new"),
    "label": (("POST", f"{ISSUE}/labels", {"labels": ["docs"]}), lambda it: it.find(1).labels.count("docs")),
    "file": (
        ("PUT", f"{REPOSITORY}/contents/new", {"message": "add", "branch": "main", "content": "bmV3"}),
        lambda it: "new" in it.files,
    ),
    "branch": (
        ("POST", f"{REPOSITORY}/git/refs", {"ref": "refs/heads/new", "sha": FIRST_COMMIT}),
        lambda it: "heads/new" in it.refs,
    ),
    "close": (
        ("POST", "graphql", {"query": mutation("closeIssue", 'issueId: "I_41_1"')}),
        lambda it: it.find(1).state == "closed",
    ),
    "comment": (
        ("POST", "graphql", {"query": mutation("addComment", 'subjectId: "I_41_1", body: "new"')}),
        lambda it: len(it.comments) - 1,
    ),
}
LANDED = {name: it for name, it in NETWORK_FAULTS.items() if it.lands} | {
    "bad-gateway-after-landing": error(502, {"message": "Server Error"}, lands=True)
}
AMBIGUOUS = NETWORK_FAULTS | LANDED | {"unavailable": error(503, {"message": "Service Unavailable"})}
EXHAUSTED = {"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": "1"}
NO_EFFECT = {
    "rate-limit": error(403, {"message": "API rate limit exceeded"}, EXHAUSTED),
    "secondary-limit": error(
        403, {"message": "You have exceeded a secondary rate limit"}, {"Retry-After": "1"}
    ),
    "too-many": error(429, {"message": "You have exceeded a secondary rate limit"}, {"Retry-After": "1"}),
    "conflict": error(409, {"message": "Conflict"}),
    "invalid": error(422, {"message": "Validation Failed"}),
}
GRAPHQL_LIMIT = error(200, {"errors": [{"type": "RATE_LIMITED", "message": "rate limit"}]}, EXHAUSTED)
GRAPHQL_TIMEOUT = error(200, {"errors": [{"message": "Something went wrong while executing your query"}]})


def is_write(received):
    if received.path == "/api/graphql":
        return bool(re.match(r"\s*mutation\b", received.json()["query"]))
    return received.method != "GET"


class GitHubSite(FaultySite):
    def __init__(self, request, cleanup):
        super().__init__(request, Case.RUN)
        ca_file, tls = request.getfixturevalue("github_certificate")
        self.github = cleanup.enter_context(closing(GitHub(tls)))
        self.injector = request.getfixturevalue("make_injector")(self.github.respond, tls=tls)
        self.upstream = f"""
            [upstreams.github]
            preset = "github"
            url = "{self.injector.url}"
            hosts = ["{HOST}"]
            ca_file = "{ca_file}"
            auth = {{ type = "bearer", secret_file = "secret" }}"""
        self.secret, self.files, self.env, self.is_write = TOKEN, {".curlrc": ""}, ENV, is_write
        self.direct_env = {
            "HTTPS_PROXY": cleanup.enter_context(closing(Tunnel(HOST, self.injector.port))).url,
            "DIRECT_API": f"{self.injector.url}/api/v3",
            "GH_ENTERPRISE_TOKEN": TOKEN,
            **dict.fromkeys(("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"), ca_file),
        }
        self.reset()

    def reset(self):
        populate(self.github)
        self.github.widgets.refs.pop("heads/new", None)

    def compare_write(self, write, fault):
        client, name = write.split("-")
        call, count = WRITES[name]
        return self.compare(request(client, *call), fault, lambda: int(count(self.github.widgets)))


@pytest.fixture
def site(request, cleanup):
    site = GitHubSite(request, cleanup)
    yield site
    assert site.github.violations == []


def for_each_client(faults, *writes):
    return {f"{client}-{write}": faults for client in CLIENTS for write in writes}


@cases(
    for_each_client(AMBIGUOUS, "edit")
    | for_each_client(AMBIGUOUS | {"query-timeout": GRAPHQL_TIMEOUT}, "close")
    | dict.fromkeys(["gh-label", "gh-file", "gh-branch"], AMBIGUOUS),
)
def test_a_write_that_is_safe_to_retry_is_never_worse(site, write, fault):
    site.configure(SETTLES_SOON)
    site.compare_write(write, fault)


@cases(for_each_client(LANDED, "create", "comment"))
def test_a_create_that_landed_is_not_made_again(site, write, fault):
    direct, fenced = site.compare_write(write, fault)
    assert (direct.effects, fenced.effects) == (2, 1)


def test_a_create_that_may_have_landed_is_not_sent_again(site):
    # A direct retry would succeed here, but it is not safe: the client sees the same as in the test above.
    site.injector.inject(NETWORK_FAULTS["lost-request"], is_write)
    finished = site.agent.attempt(request("gh", *WRITES["create"][0]))
    assert finished.returncode == 1 and "outcome_unknown" in finished.stderr
    assert len(site.injector.received(is_write)) == 1


@cases(
    for_each_client(NO_EFFECT | {"renamed": Fault(False, moved)}, "create", "edit")
    # PyGithub takes a 307 for a success, also without the gateway.
    | dict.fromkeys(["pygithub-create", "pygithub-edit"], NO_EFFECT)
    | for_each_client({"rate-limit": GRAPHQL_LIMIT}, "close", "comment"),
)
def test_an_error_without_an_effect_is_retried_and_holds_back_nothing(site, write, fault):
    site.configure(NEVER_SETTLES)
    site.compare_write(write, fault)
    assert "unknown" not in site.states()
    site.rival.run(f"gh api -X PATCH {ISSUE} -f body=next")


def test_a_write_follows_the_redirect_of_a_renamed_repository(site):
    site.configure(NEVER_SETTLES)
    location = {"Location": f"https://{HOST}/api/v3/repositories/41/issues"}
    site.injector.inject(error(307, {}, location), matching("POST", "/repos/Acme/Gadgets/"), times=100)
    for actor in (site.direct(), site.agent):
        actor.run("gh api repos/Acme/Gadgets/issues -f title=new")
    assert len(site.github.widgets.issues) == 4 and "unknown" not in site.states()


@pytest.mark.parametrize(
    ("first", "second"),
    [("gh issue close 1", "gh issue reopen 1"), (put_file("one"), put_file("two"))],
    ids=["issue", "file"],
)
def test_a_write_that_landed_without_a_response_holds_back_nothing(site, first, second):
    site.configure(NEVER_SETTLES)
    site.injector.inject(LOST_RESPONSE, is_write)
    site.agent.attempt(first)
    site.agent.run(second)
    assert len(site.injector.accepted(is_write)) >= 2


TOGGLES = {
    "close": ("gh issue close 1", "gh issue reopen 1"),
    "label": ("gh issue edit 1 --add-label docs", "gh issue edit 1 --remove-label docs"),
    "ready": ("gh pr ready 2", "gh pr ready 2 --undo"),
    "rest-close": tuple(f"gh api -X PATCH {ISSUE} -f state={state}" for state in ("closed", "open")),
    "rest-label": (f"gh api {ISSUE}/labels -f 'labels[]=docs'", f"gh api -X DELETE {ISSUE}/labels/docs"),
    # The gateway does not look up the object of these two.
    "star": tuple(gh_mutation(name, 'starrableId: "R_41"') for name in ("addStar", "removeStar")),
}


@pytest.mark.parametrize("toggle", TOGGLES)
def test_an_abandoned_update_is_sent_again_after_the_run_has_undone_it(site, toggle):
    do, undo = TOGGLES[toggle]
    site.abandon(do)
    done = repr(site.github.widgets)
    site.agent.run(undo)
    assert repr(site.github.widgets) != done
    site.agent.run(do)
    assert repr(site.github.widgets) == done


def test_an_abandoned_update_is_not_replayed_after_another_run_has_undone_it(site):
    site.abandon("gh issue close 1")
    site.rival.run("gh issue reopen 1")
    # The query of gh is only a probe, so the check for lost updates may reject the first command.
    site.agent.run("gh issue close 1 || gh issue close 1")
    assert site.github.widgets.find(1).state == "closed"


def test_an_abandoned_create_is_replayed_even_after_other_writes(site):
    comment = "gh issue comment 1 --body once"
    site.abandon(comment)
    site.agent.run(f"gh issue comment 1 --body other; gh issue close 1; gh api {ISSUE}/comments; {comment}")
    assert [each["body"] for each in site.github.widgets.comments] == ["old", "once", "other"]


@pytest.mark.parametrize("name", ["notes", "other"], ids=["same-file", "other-file"])
def test_the_holder_of_a_branch_does_not_wait_for_a_run_that_waits_for_it(site, tenant, name):
    site.upstream = f"[limits]\nwait_ms = 600000\n{site.upstream}"
    branch, holder = "github/acme/widgets/refs/heads/main", Api(tenant.cluster.urls, site.agent.token)
    lease = holder.acquire(branch)
    waiter = site.rival.start(put_file("notes", "dGhlaXJz"))
    wait_until(
        "the rival waits", lambda: tenant.orchestrator.call("GET", f"/v1/resources/{branch}")["waiting"]
    )
    remove = f"gh api -X DELETE {REPOSITORY}/contents/{name} -f message=remove -f branch=main"
    site.agent.run(f"sha=$({put_file(name)} --jq .content.sha); {remove} -f sha=$sha")
    assert waiter.running and "notes" not in site.github.widgets.files
    holder.call("DELETE", f"/v1/leases/{lease['id']}")
    output(waiter)
    assert site.github.widgets.files["notes"] == b"theirs"


def test_posts_that_only_render_text_are_reads(site):
    site.injector.inject(error(200, {}), is_write, times=2)
    site.agent.run(f"gh api markdown -f text=a; gh api {REPOSITORY}/releases/generate-notes -f tag_name=v1")
    assert site.states() == []


def test_a_wrong_token_at_the_gateway_is_not_the_clients_401(site):
    site.secret = "an-expired-token-of-the-gateway"
    for command in (f"gh api {ISSUE}", f"gh api -X PATCH {ISSUE} -f title=new", "gh issue close 1"):
        finished = site.agent.attempt(command)
        assert finished.returncode == 1 and "gateway" in finished.stderr and "credential" in finished.stderr
        assert "HTTP 401" not in finished.stderr and "gh auth" not in finished.stderr
    assert "unknown" not in site.states()
