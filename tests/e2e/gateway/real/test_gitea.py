"""The Gitea recipe, and `gateway init` on Gitea's OpenAPI document."""

import json
import threading
import tomllib

import pytest

from approvals.rules.tenant import Run
from harness import wait_until

from .gitea import create_token, run_gitea
from .support import holder, on_free_port, recipe, relay, resolve, result

ISSUE = {"title": "Disk full"}


@pytest.fixture(scope="module")
def gitea(tmp_path_factory):
    with run_gitea(tmp_path_factory.mktemp("gitea")) as client:
        yield client


@pytest.fixture(scope="module")
def secrets(gitea):
    return {"gitea.token": create_token(gitea, "gateway", "write:issue") + "\n"}


@pytest.fixture
def issues(gitea, tenant):
    """The gateway's path to the issues of a new repository."""
    gitea.post("/api/v1/user/repos", json={"name": tenant.name, "private": True}).raise_for_status()
    return f"/gitea/api/v1/repos/acme/{tenant.name}/issues"


@pytest.fixture
def titles(gitea, issues):
    """Read the titles directly from Gitea."""
    return lambda: sorted(issue["title"] for issue in gitea.get(issues.removeprefix("/gitea")).json())


@pytest.fixture
def replica(gitea, secrets, make_gateway):
    return lambda url=gitea.base_url: make_gateway(recipe("gitea", url), secrets)


@pytest.fixture
def run(tenant):
    return holder(tenant, "gitea/acme/**", "optimistic").api


@pytest.mark.matrix
def test_gitea_itself_ignores_idempotency_keys_and_if_match(gitea, issues, titles):
    path = issues.removeprefix("/gitea")
    for _ in range(2):
        gitea.post(path, json=ISSUE, headers={"Idempotency-Key": "same"})
    gitea.patch(f"{path}/1", json={"title": "Overwritten"}, headers={"If-Match": '"stale"'})
    assert titles() == ["Disk full", "Overwritten"]


@pytest.mark.matrix
def test_fifty_copies_through_two_replicas_create_one_issue(replica, run, issues, titles, background):
    barrier = threading.Barrier(50, timeout=60)

    def create(gateway):
        def attempt():
            response = gateway.request(run, "POST", issues, ISSUE, "same")
            return result(response) != "operation_in_progress" and response

        barrier.wait()
        return wait_until("the write has finished", attempt)

    responses = list(background.map(create, [replica(), replica()] * 25))
    assert {(result(response), response.text) for response in responses} == {(201, responses[0].text)}
    assert [response.headers.get("idempotency-replayed") for response in responses].count("true") == 49
    assert titles() == ["Disk full"]


@pytest.mark.matrix
def test_lost_response_creates_no_second_issue(gitea, replica, upstream, tenant, run, issues, titles):
    upstream.default = relay(gitea, lose_response=True)
    lost = replica(upstream.url).request(run, "POST", issues, ISSUE, "lost")
    assert result(lost) == "outcome_unknown"
    other = replica()
    for key in ("lost", "new"):
        assert result(other.request(run, "POST", issues, ISSUE, key)) == "outcome_unknown"
    resolve(tenant, lost)
    assert other.request(run, "POST", issues, ISSUE, "lost").is_success
    assert titles() == ["Disk full"]


@pytest.mark.matrix
def test_holder_paused_past_its_lease_writes_nothing(replica, tenant, issues, titles):
    gateway, paused = replica(), holder(tenant, "gitea/acme/**", ttl_ms=1000)
    lease = f"/v1/leases/{paused.lease['id']}"
    wait_until("the lease expires", lambda: tenant.admin.call("GET", lease)["state"] == "ended")
    assert result(gateway.request(paused.api, "POST", issues, {"title": "Late"})) == "out_of_scope"
    successor = Run(tenant).api
    successor.acquire("gitea/acme/**", wait_ms=25_000)
    assert result(gateway.request(successor, "POST", issues, ISSUE)) == 201
    assert result(gateway.request(paused.api, "POST", issues, {"title": "Late"})) == "out_of_scope"
    assert titles() == ["Disk full"]


@pytest.mark.matrix
def test_one_of_two_edits_from_the_same_read_gets_412(replica, tenant, run, issues, titles, background):
    gateways, runs = [replica(), replica()], [run, holder(tenant, "gitea/acme/**", "optimistic").api]
    paths = [f"{issues}/1", f"/gitea/api/v1/repos/ACME/{tenant.name.upper()}/issues/01"]
    gateways[0].request(run, "POST", issues, ISSUE).raise_for_status()
    tags = [gateways[n].request(runs[n], "GET", paths[n]).headers["etag"] for n in (0, 1)]

    def edit(n):
        body, headers = {"title": f"Edit {n}"}, {"If-Match": tags[n]}
        return gateways[n].request(runs[n], "PATCH", paths[n], body, headers=headers).status_code

    statuses = list(background.map(edit, (0, 1)))
    assert sorted(statuses) == [201, 412]
    assert titles() == [f"Edit {statuses.index(201)}"]


@pytest.mark.matrix
def test_edit_needs_an_etag_which_survives_the_creation_of_other_issues(replica, run, issues):
    gateway = replica()
    gateway.request(run, "POST", issues, ISSUE).raise_for_status()
    headers = {"If-Match": gateway.request(run, "GET", f"{issues}/1").headers["etag"]}
    gateway.request(run, "POST", issues, ISSUE).raise_for_status()
    close = (run, "PATCH", f"{issues}/1", {"state": "closed"})
    assert result(gateway.request(*close)) == "precondition_required"
    assert gateway.request(*close, headers=headers).json()["state"] == "closed"


@pytest.mark.matrix
def test_retried_comment_is_added_once(replica, run, issues):
    gateway, comments = replica(), f"{issues}/1/comments"
    gateway.request(run, "POST", issues, ISSUE).raise_for_status()
    for _ in range(2):
        assert result(gateway.request(run, "POST", comments, {"body": "Fixed"}, "same")) == 201
    assert [comment["body"] for comment in gateway.request(run, "GET", comments).json()] == ["Fixed"]


@pytest.mark.matrix
def test_pagination_stays_on_the_gateway(replica, run, issues):
    gateway = replica()
    for _ in range(2):
        gateway.request(run, "POST", issues, ISSUE).raise_for_status()
    first = gateway.request(run, "GET", f"{issues}?limit=1")
    link = first.links["next"]["url"]
    assert link.startswith(gateway.url + issues)
    second = gateway.client.get(link, headers={"Authorization": f"token {run.token}"})
    assert {issue["number"] for issue in first.json() + second.json()} == {1, 2}


@pytest.mark.matrix
def test_write_to_a_renamed_repository_fails_definitely(gitea, replica, tenant, run, issues):
    gitea.patch(f"/api/v1/repos/acme/{tenant.name}", json={"name": "renamed"}).raise_for_status()
    response = replica().request(run, "POST", issues, ISSUE)
    assert response.is_redirect and response.headers["ringfence-state"] == "failed"
    assert gitea.get("/api/v1/repos/acme/renamed/issues").json() == []


@pytest.mark.matrix
def test_check_explains_a_request(binaries, replica):
    request = ("POST", "/gitea/api/v1/repos/acme/app/issues", "--body", json.dumps(ISSUE))
    plan = binaries.cli("gateway", "check", "--config", replica().config_file, *request).stdout
    assert "resource: gitea/acme/app/issues/new" in plan


@pytest.mark.matrix
def test_init_drafts_a_working_configuration(
    gitea, binaries, secrets, make_gateway, tenant, issues, titles, tmp_path
):
    document, file = gitea.get("/swagger.v1.json"), tmp_path / "swagger.json"
    file.write_bytes(document.content)
    url = gitea.base_url.join("/api/v1")
    draft = binaries.cli(
        "gateway", "init", "--openapi", file, "--name", "gitea", "--upstream-url", url
    ).stdout
    drafted = len(tomllib.loads(draft)["upstreams"]["gitea"]["routes"])
    operations = sum(map(len, document.json()["paths"].values()))
    assert drafted + draft.count("# Write this route by hand") == operations
    assert drafted > 0.95 * operations

    first, second = Run(tenant).api, Run(tenant).api
    gateway, path = make_gateway(on_free_port(draft), secrets), issues.replace("/api/v1", "")
    for _ in range(2):
        assert result(gateway.request(first, "POST", path, ISSUE, "same")) == 201
    assert len(gateway.request(first, "GET", f"{path}?state=open").json()) == 1
    assert result(gateway.request(first, "GET", f"{path}/01")) == 200
    for run, title, status in ((second, "Edited", 201), (first, "Stale", 412)):
        assert gateway.request(run, "PATCH", f"{path}/1", {"title": title}, "").status_code == status
    assert titles() == ["Edited"]
