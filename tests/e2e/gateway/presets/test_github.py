"""The `github` preset with `gh` and PyGithub, against a mock that follows GitHub's OpenAPI document."""

import json
import re
import textwrap
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import jsonschema
import pytest

from harness.selection import in_ci

from ..collisions.actors import free_discards
from ..real.support import program
from . import github_openapi as openapi
from .github_mock import REPO, TOKEN, GitHub, is_discovery, is_node_lookup
from .github_network import Tunnel, issue_certificate
from .github_state import API, FIRST_COMMIT, HOST, Issue, Repository
from .github_stripe_support import (
    Start,
    approve,
    client_errors,
    deny,
    direct_starter,
    installed,
    operations,
    output,
    pending_approval,
    wait_while_running,
)

WIDGETS = "github/acme/widgets"
ONLY_WIDGETS = ("--allow", f"{WIDGETS}/**")
QUIET = {"GH_NO_UPDATE_NOTIFIER": "1", "GH_NO_EXTENSION_UPDATE_NOTIFIER": "1", "GH_TELEMETRY": "0"}
NEXT_COMMIT = "b" * 40

# Both preludes define `pause`, which waits until the test calls `resume`.
SHELL = """
pause() { echo paused; until [ -e resume ]; do sleep 0.05; done; }
"""
PYTHON = f"""
import logging, os, time
from github import Auth, Github, GithubException

def connect(**options):
    auth = Auth.Token(os.environ["GH_ENTERPRISE_TOKEN"])
    options.update(seconds_between_requests=0, seconds_between_writes=0)
    return Github(base_url="{API}", auth=auth, **options)

def pause():
    print("paused")
    while not os.path.exists("resume"):
        time.sleep(0.05)

github = connect(per_page=2)
"""


def gh(script):
    return ["sh", "-ec", SHELL + textwrap.dedent(script)]


def pygithub(script):
    return [installed("github", "bin/python"), "-uc", PYTHON + textwrap.dedent(script)]


def clients(*chosen, **scripts):
    """Parametrize a test with one script per client. CI runs the chosen ones, by default all."""
    cases = in_ci(scripts.items(), *((name, scripts[name]) for name in chosen or scripts))
    return pytest.mark.parametrize("command", cases, ids=list(scripts), indirect=True)


@dataclass
class Side:
    """A mock, and a way to start commands that reach it."""

    github: GitHub
    start: Start
    home: Path

    def titles(self):
        return [issue.title for issue in self.github.widgets.issues]

    def wait_for_pause(self, process):
        wait_while_running(process, "the script pauses", lambda: "paused" in process.stdout)

    def resume(self):
        (self.home / "resume").touch()


@pytest.fixture
def command(request):
    client, script = request.param
    return gh(script) if client.startswith("gh") else pygithub(script)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    program("gh", "github")
    return issue_certificate(tmp_path_factory.mktemp("certificate"), HOST)


@pytest.fixture
def make_github(certificate, cleanup):
    mocks = []

    def make():
        mocks.append(cleanup.enter_context(closing(GitHub(certificate[1]))))
        return mocks[-1]

    yield make
    assert [violation for mock in mocks for violation in mock.violations] == []


@pytest.fixture
def direct(make_github, certificate, tmp_path, cleanup):
    github = make_github()
    tunnel = cleanup.enter_context(closing(Tunnel(HOST, github.server.port)))
    trust = {"SSL_CERT_FILE": certificate[0], "REQUESTS_CA_BUNDLE": certificate[0]}
    variables = {"HTTPS_PROXY": tunnel.url, "GH_HOST": HOST, "GH_ENTERPRISE_TOKEN": TOKEN, **trust, **QUIET}
    return Side(github, direct_starter(tmp_path / "direct", variables, cleanup), tmp_path / "direct")


@pytest.fixture
def fenced(make_github, certificate, make_gateway, launch, tmp_path):
    github = make_github()
    config = f"""
        [upstreams.github]
        preset = "github"
        url = "{github.server.url}"
        hosts = ["{HOST}"]
        ca_file = "{certificate[0]}"
        auth = {{ type = "bearer", secret_file = "token" }}
    """
    gateway = make_gateway(config, {"token": TOKEN})
    processes = []

    def start(command, *options):
        # Without GH_HOST from exec, gh would contact github.com.
        guarded = ["sh", "-ec", f'test "$GH_HOST" = {HOST}; exec "$@"', "sh", *command]
        processes.append(launch(gateway, guarded, *options, env=QUIET))
        return processes[-1]

    yield Side(github, start, tmp_path / "home")
    assert all(TOKEN not in process.stdout + process.stderr for process in processes)
    assert TOKEN not in gateway.log


@pytest.fixture
def compare(direct, fenced):
    """Run a command both ways, check that the output, requests and state agree, and return the lines."""

    def requests(side):
        # Reads differ after a rewritten pagination link, and gh sends some queries concurrently.
        sent = (each for each in side.github.server.writes if not is_node_lookup(each))
        return sorted((each.method, each.path, each.body) for each in sent)

    def run(command, *options, notice=""):
        expected = direct.start(command)
        output(expected)
        actual = fenced.start(command, *options)
        assert output(actual) == expected.stdout
        assert re.fullmatch(notice + re.escape(expected.stderr), actual.stderr), actual.stderr
        assert fenced.github.repositories == direct.github.repositories
        assert requests(fenced) == requests(direct)
        return actual.stdout.splitlines()

    return run


@pytest.mark.matrix
def test_the_mock_is_held_to_the_openapi_document():
    ref = Repository(1, "Acme/Widgets").ref("heads/main")
    route = ("GET", f"{REPO}/git/ref/{{ref}}")
    openapi.check_response(*route, 200, ref)
    with pytest.raises(jsonschema.ValidationError):
        openapi.check_response(*route, 200, {**ref, "object": None})
    with pytest.raises(jsonschema.ValidationError):
        openapi.check_request("POST", f"{REPO}/issues", {"body": "no title"})
    with pytest.raises(AssertionError, match="does not return 201"):
        openapi.check_response(*route, 201, ref)
    with pytest.raises(AssertionError, match="has no route"):
        openapi.operation("DELETE", f"{REPO}/issues")


@pytest.mark.matrix
@clients(
    "gh",
    gh="""
        gh api repos/Acme/Widgets/issues -f title='Größe & more' -f body=first
        gh api repos/Acme/Widgets/issues -f title='Größe & more' -f body=first
        gh api -X PATCH repos/Acme/Widgets/issues/1 -f state=closed
        gh api repos/Acme/Widgets/issues/1/comments -f body=done
        gh api repos/Acme/Widgets/issues/1/comments
    """,
    pygithub="""
        repository = github.get_repo("Acme/Widgets")
        issue, twin = (repository.create_issue("Größe & more", "first") for _ in range(2))
        issue.edit(state="closed")
        issue.create_comment("done")
        print(issue.raw_data, twin.raw_data, [comment.raw_data for comment in issue.get_comments()])
    """,
)
def test_issues_are_created_edited_and_commented_on(compare, fenced, tenant, command):
    compare(command, *ONLY_WIDGETS)
    assert [issue.state for issue in fenced.github.widgets.issues] == ["closed", "open"]
    assert fenced.github.widgets.comments == [{"issue": 1, "body": "done"}]
    *creates, edit, comment = operations(tenant)
    assert creates == [(f"{WIDGETS}/issues", "create", "succeeded")] * 2
    assert (edit, comment) == (
        (f"{WIDGETS}/issues/1", "update", "succeeded"),
        (f"{WIDGETS}/issues/1/comments", "create", "succeeded"),
    )


@pytest.mark.matrix
@pytest.mark.parametrize("public_name", [True, False], ids=["links_to_the_public_name", "links_to_the_url"])
@clients(
    gh="gh api --paginate 'repos/Acme/Widgets/issues?per_page=2' --jq '.[].number'",
    pygithub='print(*(issue.number for issue in github.get_repo("Acme/Widgets").get_issues()), sep="\\n")',
)
def test_a_run_limited_to_a_repository_lists_all_pages(compare, direct, fenced, command, public_name):
    for side in (direct, fenced):
        for number in range(5):
            side.github.widgets.add_issue(f"issue {number}")
    fenced.github.links_use_public_name = public_name
    assert compare(command, *ONLY_WIDGETS) == ["5", "4", "3", "2", "1"]
    assert sum("/repositories/41/" in request.path for request in direct.github.server.requests) == 2


@pytest.mark.matrix
@clients(
    "pygithub",
    gh="""
        file='repos/Acme/Widgets/contents/docs/how%20to/README.md'
        sha=$(gh api -X PUT $file -f message=add -f content=b25l --jq .content.sha)
        gh api $file
        gh api -X PUT $file -f message=edit -f content=dHdv -f sha=$sha
        old=repos/Acme/Widgets/contents/notes/old.md
        gh api -X DELETE $old -f message=remove -f sha=$(gh api $old --jq .sha)
    """,
    pygithub="""
        repository = github.get_repo("Acme/Widgets")
        repository.create_file("docs/how to/README.md", "add", "one")
        file = repository.get_contents("docs/how to/README.md")
        print(file.decoded_content, repository.update_file(file.path, "edit", "two", file.sha))
        old = repository.get_contents("notes/old.md")
        repository.delete_file(old.path, "remove", old.sha)
    """,
)
def test_file_paths_may_have_slashes(compare, direct, fenced, tenant, command):
    for side in (direct, fenced):
        side.github.widgets.files["notes/old.md"] = b"old"
    # A write without `branch` goes to the default branch, which could be any.
    compare(command, "--allow", f"{WIDGETS}/refs/heads", "--allow", f"{WIDGETS}/contents/**")
    assert fenced.github.widgets.files == {"docs/how to/README.md": b"two"}
    added, edited, removed = operations(tenant)
    assert added == edited and added[0].startswith(f"{WIDGETS}/contents/docs/how")
    assert removed == (f"{WIDGETS}/contents/notes/old.md", "delete", "succeeded")


@pytest.mark.matrix
@clients(
    "gh",
    gh=f"""
        git=repos/Acme/Widgets/git
        for name in agent/fix/one agent/fix/two; do
            gh api $git/refs -f ref=refs/heads/$name -f sha={FIRST_COMMIT}
        done
        gh api $git/ref/heads/agent/fix/one
        gh api -X PATCH $git/refs/heads/agent%2Ffix%2Fone -f sha={NEXT_COMMIT}
        gh api -X DELETE $git/refs/heads/agent/fix/two
    """,
    pygithub=f"""
        repository = github.get_repo("Acme/Widgets")
        repository.create_git_ref("refs/heads/agent/fix/one", "{FIRST_COMMIT}")
        two = repository.create_git_ref("refs/heads/agent/fix/two", "{FIRST_COMMIT}")
        one = repository.get_git_ref("heads/agent/fix/one")
        print(one.object.sha)
        one.edit("{NEXT_COMMIT}")
        two.delete()
    """,
)
def test_refs_may_have_slashes(compare, fenced, tenant, command):
    tenant.set_rules(free_discards("github"))
    compare(command, "--allow", WIDGETS, "--allow", f"{WIDGETS}/refs/heads/agent/**")
    assert fenced.github.widgets.refs == {"heads/main": FIRST_COMMIT, "heads/agent/fix/one": NEXT_COMMIT}
    assert [(resource.removeprefix(WIDGETS), action) for resource, action, _ in operations(tenant)] == [
        ("/refs/heads/agent/fix/one", "create"),
        ("/refs/heads/agent/fix/one", "update"),
        ("/refs/heads/agent/fix/two", "create"),
        ("/refs/heads/agent/fix/two", "delete"),
    ]


@pytest.mark.matrix_except("*%2F*")
@pytest.mark.parametrize(
    "arguments",
    [
        "-X PATCH repos/Acme/Widgets/git/refs/heads/main",
        "-X PATCH repos/Acme/Widgets/git/refs/heads%2Fmain",
        "repos/Acme/Widgets/git/refs -f ref=refs/heads/release",
    ],
)
def test_a_run_limited_to_some_branches_cannot_write_others(fenced, arguments):
    process = fenced.start(
        gh(f"gh api {arguments} -f sha={NEXT_COMMIT}"), "--allow", f"{WIDGETS}/refs/heads/agent/**"
    )
    assert process.wait() == 1
    assert "outside_allowance" in client_errors(process)
    assert fenced.github.server.requests == []


@pytest.mark.matrix
@clients(
    "pygithub",
    gh="""
        issue=$(gh api repos/acme/widgets/issues -f title=new --jq .url)
        comment=$(gh api "$(gh api "$issue" --jq .comments_url)" -f body=typo --jq .url)
        gh api -X PATCH "$comment" -f body=fixed --jq .body
        gh api "$(gh api "$issue" --jq .repository_url)" --jq .full_name
    """,
    pygithub="""
        issue = github.get_repo("acme/widgets").create_issue("new")
        issue.update()
        comment = issue.create_comment("typo")
        comment.edit("fixed")
        print(comment.body, issue.repository.full_name, sep="\\n")
    """,
)
def test_urls_in_bodies_can_be_followed(compare, command):
    assert compare(command, *ONLY_WIDGETS) == ["fixed", "Acme/Widgets"]


@pytest.mark.matrix
@clients(
    "gh",
    gh="gh api user --jq .login; gh api rate_limit --jq .rate.used",
    pygithub='print(github.get_user().login, github.get_rate_limit().rate.used, sep="\\n")',
)
def test_a_limited_run_can_read_its_account_and_rate_limit(compare, command):
    assert compare(command, *ONLY_WIDGETS) == ["agent", "0"]


@pytest.mark.matrix
@clients(
    "gh",
    gh="""
        gh api repos/Acme/Widgets/issues/7 || echo failed
        gh api repos/Acme/Widgets/issues -f title= || echo failed
    """,
    pygithub="""
        repository = github.get_repo("Acme/Widgets")
        for call in (lambda: repository.get_issue(7).title, lambda: repository.create_issue("")):
            try:
                call()
            except GithubException as error:
                print(type(error).__name__, error)
    """,
)
def test_errors_of_the_upstream_are_unchanged(compare, tenant, command):
    missing, invalid = compare(command, *ONLY_WIDGETS)
    assert "Not Found" in missing and "Validation Failed" in invalid
    assert operations(tenant) == [(f"{WIDGETS}/issues", "create", "failed")]


@pytest.mark.matrix
def test_gh_issue_create_is_one_operation(compare, fenced, tenant):
    command = gh("gh issue create --repo Acme/Widgets --title 'Disk full' --body 'On node 3'")
    allow = ("--allow", "github/_graphql/query", "--allow", "github/_graphql/createIssue")
    assert compare(command, *allow) == [f"https://{HOST}/Acme/Widgets/issues/1"]
    assert fenced.github.widgets.issues == [Issue("Disk full", "On node 3")]
    assert operations(tenant) == [("github/_graphql/createIssue", "mutate", "succeeded")]


def create_issue(repository="R_41", title="new"):
    return f'createIssue(input: {{repositoryId: "{repository}", title: "{title}"}}) {{ issue {{ number }} }}'


TWO_OPERATIONS = f"query Who {{ viewer {{ login }} }} mutation Add {{ {create_issue()} }}"
QUERIES = {
    "shorthand": "-f query='{ viewer { login } }'",
    "named_mutation": "-f query='# mutation {\nquery mutation { viewer { login } }'",
}
MUTATIONS = {
    "plain": f"-f query='mutation {{ {create_issue()} }}'",
    "alias": f"-f query='mutation {{ query: {create_issue()} }}'",
    "beside_a_query": f"-f query='{TWO_OPERATIONS}' -f operationName=Add",
}


@pytest.mark.matrix
@pytest.mark.parametrize("arguments", QUERIES.values(), ids=QUERIES)
def test_a_graphql_query_is_a_read(compare, tenant, arguments):
    [line] = compare(gh(f"gh api graphql {arguments}"), "--allow", "github/_graphql/query")
    assert json.loads(line) == {"data": {"viewer": {"login": "agent"}}}
    assert operations(tenant) == []


@pytest.mark.parametrize("arguments", in_ci(MUTATIONS.values(), MUTATIONS["beside_a_query"]), ids=MUTATIONS)
def test_a_graphql_mutation_is_a_write(compare, fenced, tenant, arguments):
    command = gh(f"gh api graphql {arguments}")
    reader = fenced.start(command, "--allow", "github/_graphql/query")
    assert reader.wait() == 1
    assert "outside_allowance" in client_errors(reader)
    compare(command, "--allow", "github/_graphql/createIssue")
    assert fenced.titles() == ["new"]
    assert operations(tenant) == [("github/_graphql/createIssue", "mutate", "succeeded")]


@pytest.mark.matrix
def test_a_mutation_with_an_internal_error_is_unknown(compare, tenant):
    command = gh(f"gh api graphql -f query='mutation {{ {create_issue(title='time out')} }}' || true")
    [line] = compare(command, notice=r"ringfence: the outcome of POST \S+ is unknown: .*\n")
    assert "Something went wrong" in json.loads(line)["errors"][0]["message"]
    assert operations(tenant) == [(f"{WIDGETS}/issues", "mutate", "unknown")]


def test_a_mutation_inside_a_fragment_is_rejected(fenced):
    document = f"fragment F on Mutation {{ {create_issue()} }} mutation {{ ...F }}"
    process = fenced.start(gh(f"gh api graphql -f query='{document}'"))
    assert process.wait() == 1
    assert "name the mutation" in client_errors(process)
    assert fenced.github.server.requests == []


@pytest.mark.matrix
def test_pygithub_sends_graphql(compare, tenant):
    script = f"""
        for query in ("{{ viewer {{ login }} }}", 'mutation {{ {create_issue()} }}'):
            print(github.requester.graphql_query(query, {{}})[1]["data"])
    """
    assert compare(pygithub(script)) == [
        "{'viewer': {'login': 'agent'}}",
        "{'createIssue': {'issue': {'number': 1}}}",
    ]
    assert operations(tenant) == [(f"{WIDGETS}/issues", "mutate", "succeeded")]


def give_up_and_retry(command):
    """gh has no timeout, so its caller ends it. The test's `resume` stands for the caller's deadline."""
    return f"""
        {command} &
        pause
        kill $!
        wait $! || echo Retrying >&2
        {command}
    """


@pytest.mark.matrix
@clients(
    "gh_api",
    "gh_issue_create",
    gh_api=give_up_and_retry("gh api repos/Acme/Widgets/issues -f title=once --jq .html_url"),
    gh_issue_create=give_up_and_retry("gh issue create --repo Acme/Widgets --title once --body text"),
    pygithub="""
        logging.basicConfig()
        print(connect(timeout=3).get_repo("Acme/Widgets").create_issue("once").html_url)
    """,
)
def test_a_retry_after_a_timeout_creates_one_issue(direct, fenced, tenant, command):
    def create(side):
        response = side.github.hold_next_new_issue()
        process = side.start(command)
        wait_while_running(process, "the issue exists", side.titles)
        side.resume()
        wait_while_running(process, "the client retries", lambda: "Retrying" in process.stderr)
        response.set()
        return output(process).splitlines()[-1], side.titles()

    assert create(direct) == (f"https://{HOST}/Acme/Widgets/issues/2", ["once", "once"])
    assert create(fenced) == (f"https://{HOST}/Acme/Widgets/issues/1", ["once"])
    assert [state for _, _, state in operations(tenant)] == ["succeeded"]


@pytest.mark.matrix
@clients(
    "gh",
    gh="""
        issue=repos/Acme/Widgets/issues/1
        read_title() { title=$(gh api $issue --jq .title); }
        edit() { gh api -X PATCH $issue -f title="$title, mine" --silent; }
        read_title
        pause
        edit || { read_title; edit; }
    """,
    pygithub="""
        issue = github.get_repo("Acme/Widgets").get_issue(1)
        title = issue.title
        pause()
        try:
            issue.edit(title=f"{title}, mine")
        except GithubException as error:
            logging.error("%s %s", error.status, error.data["message"])
            issue.update()
            issue.edit(title=f"{issue.title}, mine")
    """,
)
def test_a_stale_edit_is_rejected_until_the_issue_is_read_again(direct, fenced, command):
    def collide(side):
        side.github.widgets.add_issue("old")
        process = side.start(command)
        side.wait_for_pause(process)
        output(side.start(gh("gh api -X PATCH repos/ACME/WIDGETS/issues/1 -f title='old, theirs'")))
        side.resume()
        output(process)
        return client_errors(process)

    assert (collide(direct), direct.titles()) == ("", ["old, mine"])
    errors = collide(fenced)
    assert "412" in errors and "stale_version" in errors and f"{WIDGETS}/issues/1" in errors
    assert fenced.titles() == ["old, theirs, mine"]


@pytest.mark.matrix
@clients(
    gh_read="gh api repos/Acme/Payroll/issues",
    gh_write="gh api repos/Acme/Payroll/issues -f title=raise",
    gh_by_id="gh api repositories/42/issues",
    gh_graphql="gh issue create --repo Acme/Payroll --title raise --body text",
    pygithub_read='print(github.get_repo("Acme/Payroll").name)',
    pygithub_write='connect(lazy=True).get_repo("Acme/Payroll").create_issue("raise")',
)
def test_a_request_outside_the_allow_list_fails_with_the_reason(fenced, command):
    process = fenced.start(command, *ONLY_WIDGETS)
    assert process.wait() == 1
    last_line = client_errors(process).splitlines()[-1]
    assert "403" in last_line and "outside_allowance" in last_line, process.stderr
    assert "was rejected: outside_allowance" in process.stderr
    assert [request for request in fenced.github.server.requests if not is_discovery(request)] == []


@pytest.mark.matrix
@clients(
    "gh",
    gh="gh api -X PUT repos/Acme/Widgets/pulls/5/merge -f merge_method=squash",
    pygithub='connect(lazy=True).get_repo("Acme/Widgets").get_pull(5).merge(merge_method="squash")',
)
def test_a_merge_can_require_approval(fenced, tenant, command):
    tenant.set_rules({"scope": f"{WIDGETS}/**", "actions": ["merge"], "approval": "per_operation"})
    denied = fenced.start(command)
    deny(tenant, pending_approval(tenant, denied), "the checks are red")
    assert denied.wait() == 1
    assert "the checks are red" in client_errors(denied)

    approved = fenced.start(command)
    approval = pending_approval(tenant, approved)
    assert ["/merge_method", '"squash"'] in approval["command"]["$request"]["view"]["fields"]
    assert fenced.github.widgets.merged == []
    approve(tenant, approval)
    output(approved)
    assert fenced.github.widgets.merged == [5]


def test_the_command_cannot_see_the_token(fenced):
    lines = output(fenced.start(gh("gh api user --jq .login; gh auth token; env")))
    assert lines.startswith("agent\n") and "GH_ENTERPRISE_TOKEN=" in lines
    assert TOKEN not in lines
    assert not any(TOKEN.encode() in file.read_bytes() for file in fenced.home.rglob("*") if file.is_file())
