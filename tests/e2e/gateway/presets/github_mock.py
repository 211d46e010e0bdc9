"""A stateful GitHub Enterprise Server, whose REST routes are checked against GitHub's OpenAPI document.

IDs and times are deterministic, so two mocks return the same bytes for the same requests.
"""

import base64
import hashlib
import re
import ssl
import threading
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

import graphql

from harness.gateway import MockUpstream, Received, Reply

from . import github_openapi as openapi

HOST = "github.example.test"
API = f"https://{HOST}/api/v3"
TOKEN = "ghp_canary7Qx2Zp9kLm4Vw8RtB3nY6cD1fG5hJ0"
REPO = "/repos/{owner}/{repo}"
TIMES = {"created_at": "2026-01-01T00:00:00Z", "updated_at": "2026-01-01T00:00:00Z"}
FIRST_COMMIT = "a" * 40

# The part of GitHub's GraphQL schema that the tests use.
SCHEMA = graphql.build_schema("""
    type Query { repository(owner: String!, name: String!): Repository, viewer: User! }
    type Mutation { createIssue(input: CreateIssueInput!): CreateIssuePayload }
    type User { id: ID!, login: String! }
    type Ref { name: String! }
    type Issue { id: ID!, number: Int!, title: String!, url: String! }
    type Repository {
        id: ID!, databaseId: Int, name: String!, owner: User!, hasIssuesEnabled: Boolean!
        viewerPermission: String, defaultBranchRef: Ref, issue(number: Int!): Issue
    }
    input CreateIssueInput { repositoryId: ID!, title: String!, body: String }
    type CreateIssuePayload { issue: Issue }
""")


class Rejected(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass
class Repository:
    id: int
    name: str
    issues: list[dict[str, Any]] = field(default_factory=list)
    comments: list[dict[str, Any]] = field(default_factory=list)
    files: dict[str, bytes] = field(default_factory=dict)
    refs: dict[str, str] = field(default_factory=lambda: {"heads/main": FIRST_COMMIT})
    merged: list[int] = field(default_factory=list)

    @property
    def url(self) -> str:
        return f"{API}/repos/{self.name}"

    def add_issue(self, title: str, body: str | None = None) -> int:
        self.issues.append({"title": title, "body": body, "state": "open"})
        return len(self.issues)

    def issue(self, number: int) -> dict[str, Any]:
        if not 1 <= number <= len(self.issues):
            raise Rejected(404, "Not Found")
        url = f"{self.url}/issues/{number}"
        return openapi.complete(
            "issue",
            **self.issues[number - 1],
            **TIMES,
            id=self.id * 1000 + number,
            node_id=f"I_{self.id}_{number}",
            number=number,
            url=url,
            comments_url=f"{url}/comments",
            repository_url=self.url,
            html_url=f"https://{HOST}/{self.name}/issues/{number}",
        )

    def comment(self, number: int) -> dict[str, Any]:
        comment = self.comments[number - 1]
        return openapi.complete(
            "issue-comment",
            **TIMES,
            id=number,
            body=comment["body"],
            url=f"{self.url}/issues/comments/{number}",
            issue_url=f"{self.url}/issues/{comment['issue']}",
        )

    def file(self, path: str) -> dict[str, Any]:
        if path not in self.files:
            raise Rejected(404, "Not Found")
        content = self.files[path]
        sha = hashlib.sha1(b"blob %d\0%b" % (len(content), content)).hexdigest()
        url, blob = f"{self.url}/contents/{quote(path)}?ref=main", f"{self.url}/git/blobs/{sha}"
        page = f"https://{HOST}/{self.name}/blob/main/{quote(path)}"
        return openapi.complete(
            "content-file",
            name=path.rpartition("/")[2],
            path=path,
            size=len(content),
            sha=sha,
            encoding="base64",
            content=base64.b64encode(content).decode(),
            url=url,
            git_url=blob,
            html_url=page,
            download_url=f"{page}?raw=true",
            _links={"self": url, "git": blob, "html": page},
        )

    def ref(self, name: str) -> dict[str, Any]:
        if name not in self.refs:
            raise Rejected(404, "Not Found")
        sha = self.refs[name]
        target = {"type": "commit", "sha": sha, "url": f"{self.url}/git/commits/{sha}"}
        return openapi.complete(
            "git-ref", ref=f"refs/{name}", url=f"{self.url}/git/refs/{name}", object=target
        )


@dataclass(frozen=True)
class Call:
    """A request for a REST route. `origin` starts its pagination links."""

    repositories: dict[str, Repository]
    parameters: dict[str, str]
    query: dict[str, str]
    body: Any
    origin: str

    @property
    def repository(self) -> Repository:
        name = "{owner}/{repo}".format(**self.parameters).lower()
        if name not in self.repositories:
            raise Rejected(404, "Not Found")
        return self.repositories[name]

    @property
    def number(self) -> int:
        """The last parameter of the path."""
        return int([*self.parameters.values()][-1])


Handler = Callable[[Call], Reply]
ROUTES: list[tuple[str, str, re.Pattern[str], Handler]] = []


def route(method: str, template: str) -> Callable[[Handler], Handler]:
    def parameter(match: re.Match[str]) -> str:
        name = match[1]
        pattern = (
            ".+" if name in ("path", "ref") else r"\d+" if name.endswith(("_number", "_id")) else "[^/]+"
        )
        return f"(?P<{name}>{pattern})"

    def register(handler: Handler) -> Handler:
        ROUTES.append(
            (method, template, re.compile("/api/v3" + re.sub(r"{(\w+)}", parameter, template)), handler)
        )
        return handler

    return register


@route("GET", "/meta")
def get_meta(call: Call) -> Reply:
    return Reply(200, openapi.complete("api-overview", installed_version="3.19.0"))


@route("GET", "/user")
def get_user(call: Call) -> Reply:
    return Reply(200, openapi.complete("public-user", login="agent", url=f"{API}/users/agent", **TIMES))


@route("GET", "/rate_limit")
def get_rate_limit(call: Call) -> Reply:
    return Reply(200, openapi.complete("rate-limit-overview"))


@route("GET", REPO)
def get_repository(call: Call) -> Reply:
    repository = call.repository
    names = {
        "full_name": repository.name,
        "name": repository.name.partition("/")[2],
        "default_branch": "main",
    }
    fields = {"id": repository.id, "url": repository.url, "pushed_at": TIMES["updated_at"]}
    return Reply(200, openapi.complete("full-repository", **names, **fields, **TIMES))


@route("GET", f"{REPO}/issues")
def list_issues(call: Call) -> Reply:
    repository = call.repository
    page, size = int(call.query.get("page", 1)), int(call.query.get("per_page", 30))
    numbers = range(len(repository.issues), 0, -1)
    last = -(-len(numbers) // size)
    pages = {"prev": page - 1, "first": 1} if page > 1 else {}
    pages |= {"next": page + 1, "last": last} if page < last else {}
    # GitHub's links name the repository by its ID.
    url = f"{call.origin}/api/v3/repositories/{repository.id}/issues"
    links = [f'<{url}?{urlencode({**call.query, "page": n})}>; rel="{rel}"' for rel, n in pages.items()]
    issues = [repository.issue(number) for number in numbers[(page - 1) * size : page * size]]
    return Reply(200, issues, {"Link": ", ".join(links)} if links else {})


@route("POST", f"{REPO}/issues")
def create_issue(call: Call) -> Reply:
    if not call.body["title"]:
        raise Rejected(422, "Validation Failed")
    issue = call.repository.issue(call.repository.add_issue(call.body["title"], call.body.get("body")))
    return Reply(201, issue, {"Location": issue["url"]})


@route("GET", f"{REPO}/issues/{{issue_number}}")
def get_issue(call: Call) -> Reply:
    return Reply(200, call.repository.issue(call.number))


@route("PATCH", f"{REPO}/issues/{{issue_number}}")
def edit_issue(call: Call) -> Reply:
    call.repository.issue(call.number)
    call.repository.issues[call.number - 1].update(call.body)
    return get_issue(call)


@route("POST", f"{REPO}/issues/{{issue_number}}/comments")
def create_comment(call: Call) -> Reply:
    call.repository.comments.append({"issue": call.number, "body": call.body["body"]})
    comment = call.repository.comment(len(call.repository.comments))
    return Reply(201, comment, {"Location": comment["url"]})


@route("GET", f"{REPO}/issues/{{issue_number}}/comments")
def list_comments(call: Call) -> Reply:
    numbered = enumerate(call.repository.comments, 1)
    return Reply(200, [call.repository.comment(n) for n, each in numbered if each["issue"] == call.number])


@route("GET", f"{REPO}/issues/comments/{{comment_id}}")
def get_comment(call: Call) -> Reply:
    return Reply(200, call.repository.comment(call.number))


@route("PATCH", f"{REPO}/issues/comments/{{comment_id}}")
def edit_comment(call: Call) -> Reply:
    call.repository.comments[call.number - 1].update(call.body)
    return get_comment(call)


@route("GET", f"{REPO}/contents/{{path}}")
def get_file(call: Call) -> Reply:
    return Reply(200, call.repository.file(call.parameters["path"]))


def check_blob(call: Call) -> None:
    if call.body.get("sha") != call.repository.file(call.parameters["path"])["sha"]:
        raise Rejected(409, f"{call.parameters['path']} does not match {call.body.get('sha')}")


@route("PUT", f"{REPO}/contents/{{path}}")
def put_file(call: Call) -> Reply:
    path = call.parameters["path"]
    if exists := path in call.repository.files:
        check_blob(call)
    call.repository.files[path] = base64.b64decode(call.body["content"])
    commit = {"sha": FIRST_COMMIT, "message": call.body["message"]}
    return Reply(200 if exists else 201, {"content": call.repository.file(path), "commit": commit})


@route("DELETE", f"{REPO}/contents/{{path}}")
def delete_file(call: Call) -> Reply:
    check_blob(call)
    del call.repository.files[call.parameters["path"]]
    return Reply(200, {"content": None, "commit": {"sha": FIRST_COMMIT, "message": call.body["message"]}})


@route("GET", f"{REPO}/git/ref/{{ref}}")
def get_ref(call: Call) -> Reply:
    return Reply(200, call.repository.ref(call.parameters["ref"]))


@route("POST", f"{REPO}/git/refs")
def create_ref(call: Call) -> Reply:
    name = call.body["ref"].removeprefix("refs/")
    call.repository.refs[name] = call.body["sha"]
    return Reply(201, call.repository.ref(name))


@route("PATCH", f"{REPO}/git/refs/{{ref}}")
def move_ref(call: Call) -> Reply:
    call.repository.refs[call.parameters["ref"]] = call.body["sha"]
    return get_ref(call)


@route("DELETE", f"{REPO}/git/refs/{{ref}}")
def delete_ref(call: Call) -> Reply:
    del call.repository.refs[call.parameters["ref"]]
    return Reply(204)


@route("PUT", f"{REPO}/pulls/{{pull_number}}/merge")
def merge(call: Call) -> Reply:
    call.repository.merged.append(call.number)
    return Reply(200, {"sha": FIRST_COMMIT, "merged": True, "message": "Pull Request successfully merged"})


class GitHub:
    """The server. `violations` lists each unknown route, and each message that the document forbids."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        for method, template, _, _ in ROUTES:
            openapi.operation(method, template)
        self.widgets, self.payroll = Repository(41, "Acme/Widgets"), Repository(42, "Acme/Payroll")
        self.repositories = {each.name.lower(): each for each in (self.widgets, self.payroll)}
        self.violations: list[str] = []
        # If false, pagination links have the host of the request.
        self.links_use_public_name = True
        self._gate: threading.Event | None = None
        self._gates: list[threading.Event] = []
        self._lock = threading.Lock()
        self.server = MockUpstream(tls)
        self.server.default = self._respond

    def hold_next_new_issue(self) -> threading.Event:
        """Delay the response to the next request that creates an issue, until the event is set."""
        self._gate = threading.Event()
        self._gates.append(self._gate)
        return self._gate

    def close(self) -> None:
        for gate in self._gates:
            gate.set()
        self.server.close()

    def _respond(self, request: Received) -> Reply:
        if request.headers.get("authorization", "").lower() not in (
            f"{s} {TOKEN}".lower() for s in ("token", "bearer")
        ):
            return Reply(401, {"message": "Bad credentials"})
        with self._lock:
            issues = len(self.widgets.issues)
            try:
                reply = self._graphql(request) if request.path == "/api/graphql" else self._rest(request)
            except Exception:
                self.violations.append(f"{request.method} {request.path}: {traceback.format_exc()}")
                return Reply(400, {"message": "the mock rejected this request or its own response"})
            if len(self.widgets.issues) > issues:
                reply, self._gate = replace(reply, after=self._gate), None
            return reply

    def _rest(self, request: Received) -> Reply:
        url = urlsplit(request.path)
        path = url.path
        for repository in self.repositories.values():
            path = path.replace(f"/api/v3/repositories/{repository.id}/", f"/api/v3/repos/{repository.name}/")
        for method, template, pattern, handler in ROUTES:
            if method != request.method or not (match := pattern.fullmatch(path)):
                continue
            body = request.json() if request.body else None
            openapi.check_request(method, template, body)
            parameters = {name: unquote(value) for name, value in match.groupdict().items()}
            origin = f"https://{HOST if self.links_use_public_name else request.headers['host']}"
            try:
                reply = handler(Call(self.repositories, parameters, dict(parse_qsl(url.query)), body, origin))
            except Rejected as error:
                reply = Reply(
                    error.status, {"message": str(error), "documentation_url": f"https://{HOST}/docs"}
                )
            assert reply.status
            openapi.check_response(method, template, reply.status, reply.body)
            return reply
        raise LookupError("the mock has no such route")

    def _graphql(self, request: Received) -> Reply:
        def issue_node(repository: Repository, number: int) -> Any:
            issue = repository.issue(number)
            return {**issue, "id": issue["node_id"], "url": issue["html_url"]}

        def repository(_: Any, owner: str, name: str) -> Any:
            found = self.repositories[f"{owner}/{name}".lower()]
            owner, name = found.name.split("/")
            return {
                "id": f"R_{found.id}",
                "databaseId": found.id,
                "name": name,
                "owner": {"id": "O_1", "login": owner},
                "hasIssuesEnabled": True,
                "viewerPermission": "WRITE",
                "defaultBranchRef": {"name": "main"},
                "issue": lambda _, number: issue_node(found, number),
            }

        def create(_: Any, input: Any) -> Any:
            if input["repositoryId"] == "R_slow":
                raise TimeoutError("Something went wrong while executing your query")
            for found in self.repositories.values():
                if input["repositoryId"] == f"R_{found.id}":
                    return {"issue": issue_node(found, found.add_issue(input["title"], input.get("body")))}
            raise LookupError(f"Could not resolve to a node with the global id of '{input['repositoryId']}'")

        body = request.json()
        result = graphql.graphql_sync(
            SCHEMA,
            body["query"],
            {"repository": repository, "createIssue": create, "viewer": {"id": "U_1", "login": "agent"}},
            variable_values=body.get("variables"),
            operation_name=body.get("operationName"),
        )
        response: Any = result.formatted
        # GitHub adds a type to a rejection, but not to an internal error such as a timeout.
        for error, formatted in zip(result.errors or [], response.get("errors", []), strict=True):
            if isinstance(error.original_error, LookupError):
                formatted["type"] = "NOT_FOUND"
        return Reply(200, response)
