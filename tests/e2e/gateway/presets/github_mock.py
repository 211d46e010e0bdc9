"""A stateful GitHub Enterprise Server, which is held to GitHub's OpenAPI document and GraphQL schema.

IDs and times are deterministic, so two mocks return the same bytes for the same requests.
"""

import base64
import re
import ssl
import threading
import traceback
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

from harness.gateway import MockUpstream, Received, Reply

from . import github_graphql
from . import github_openapi as openapi
from .github_state import API, FIRST_COMMIT, HOST, TIMES, Rejected, Repository

TOKEN = "ghp_canary7Qx2Zp9kLm4Vw8RtB3nY6cD1fG5hJ0"
REPO = "/repos/{owner}/{repo}"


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
        """The parameter that follows the repository's name."""
        return int([*self.parameters.values()][2])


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
    call.repository.find(call.number).update(call.body)
    return get_issue(call)


@route("GET", f"{REPO}/issues/{{issue_number}}/labels")
def list_labels(call: Call) -> Reply:
    return Reply(200, call.repository.labels(call.number))


@route("POST", f"{REPO}/issues/{{issue_number}}/labels")
def add_labels(call: Call) -> Reply:
    names = call.body if isinstance(call.body, list) else call.body["labels"]
    call.repository.find(call.number).add_labels(names)
    return list_labels(call)


@route("PUT", f"{REPO}/issues/{{issue_number}}/labels")
def set_labels(call: Call) -> Reply:
    call.repository.find(call.number).labels = []
    return add_labels(call)


@route("DELETE", f"{REPO}/issues/{{issue_number}}/labels/{{name}}")
def remove_label(call: Call) -> Reply:
    call.repository.find(call.number).remove_labels([call.parameters["name"]])
    return list_labels(call)


@route("GET", f"{REPO}/pulls/{{pull_number}}")
def get_pull(call: Call) -> Reply:
    return Reply(200, call.repository.pull(call.number))


@route("GET", f"{REPO}/pulls/{{pull_number}}/files")
def list_pull_files(call: Call) -> Reply:
    page, size = int(call.query["page"]), int(call.query["per_page"])
    files = call.repository.find(call.number).changed_files[(page - 1) * size : page * size]
    return Reply(200, [openapi.complete("diff-entry", **file) for file in files])


@route("PATCH", f"{REPO}/pulls/{{pull_number}}")
def edit_pull(call: Call) -> Reply:
    call.repository.find(call.number).update(call.body)
    return get_pull(call)


@route("GET", f"{REPO}/readme")
def get_readme(call: Call) -> Reply:
    return Reply(200, call.repository.file("README.md"))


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
    if name in call.repository.refs:
        raise Rejected(422, "Reference already exists")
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


def is_node_lookup(request: Received) -> bool:
    """Return whether the gateway is asking which objects some node IDs name."""
    return request.headers.get("user-agent") == "ringfence-gateway" and b"nodes(ids:" in request.body


def is_discovery(request: Received) -> bool:
    """Return whether gh is asking about the server's version or schema."""
    return request.path == "/api/v3/meta" or b"__type(" in request.body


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
        self.server.default = self.respond

    def hold_next_new_issue(self) -> threading.Event:
        """Delay the response to the next request that creates an issue, until the event is set."""
        self._gate = threading.Event()
        self._gates.append(self._gate)
        return self._gate

    def close(self) -> None:
        for gate in self._gates:
            gate.set()
        self.server.close()

    def respond(self, request: Received) -> Reply:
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
            path = re.sub(
                rf"^/api/v3/repositories/{repository.id}\b", f"/api/v3/repos/{repository.name}", path
            )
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
        return Reply(200, github_graphql.execute(self.repositories, request.json()))
