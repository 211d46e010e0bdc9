"""The GraphQL API of the GitHub mock. It runs GitHub's own schema, and a field without data is empty."""

import json
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any

import graphql

from .github_state import FIRST_COMMIT, HOST, LABELS, TIME, USERS, Issue, Repository
from .github_stripe_support import installed

# A value that is a function gets the field's arguments.
Node = dict[str, Any]
Repositories = dict[str, Repository]
EMPTY = {"Int": 0, "Float": 0, "Boolean": False, "DateTime": TIME}
# GitHub accepts a field whose type differs between two fragments, and gh depends on that.
RULES = [rule for rule in graphql.specified_rules if rule is not graphql.OverlappingFieldsCanBeMergedRule]


class NotFound(Exception):
    pass


@cache
def schema() -> graphql.GraphQLSchema:
    file = installed("github", "node_modules/@octokit/graphql-schema/schema.json")
    return graphql.build_client_schema(json.loads(file.read_bytes()), assume_valid=True)


def execute(repositories: Repositories, request: Any) -> Any:
    document = graphql.parse(request["query"])
    if errors := graphql.validate(schema(), document, RULES):
        return {"errors": [error.formatted for error in errors]}
    result = graphql.execute_sync(
        schema(),
        document,
        root(repositories),
        variable_values=request.get("variables"),
        operation_name=request.get("operationName"),
        field_resolver=resolve,
    )
    response: Any = result.formatted
    # GitHub adds a type to a rejection, but not to an internal error such as a timeout.
    for error, formatted in zip(result.errors or [], response.get("errors", []), strict=True):
        if isinstance(error.original_error, NotFound):
            formatted["type"] = "NOT_FOUND"
    return response


def resolve(node: Node, info: graphql.GraphQLResolveInfo[None], /, **arguments: Any) -> Any:
    value = node.get(info.field_name)
    if value is not None:
        return value(**arguments) if callable(value) else value
    assert info.parent_type.name != "Mutation", f"the mock has no mutation {info.field_name}"
    kind = graphql.get_named_type(info.return_type)
    if str(info.return_type).startswith("["):
        return []
    if not graphql.is_non_null_type(info.return_type) and not kind.name.endswith("Connection"):
        return None
    if isinstance(kind, graphql.GraphQLEnumType):
        return next(iter(kind.values))
    return EMPTY.get(kind.name, "") if graphql.is_scalar_type(kind) else {}


def connection(nodes: Iterable[Node]) -> Node:
    nodes = list(nodes)
    return {"nodes": nodes, "edges": [{"node": node} for node in nodes], "totalCount": len(nodes)}


def root(repositories: Repositories) -> Node:
    """Return the fields of both `Query` and `Mutation`."""

    def repository(owner: str, name: str, **_: Any) -> Node:
        if found := repositories.get(f"{owner}/{name}".lower()):
            return repository_node(found)
        raise NotFound(f"Could not resolve to a Repository with the name '{owner}/{name}'.")

    def search(query: str, **_: Any) -> Node:
        words = query.lower().split()
        named = [each for name, each in repositories.items() if f"repo:{name}" in words]
        kind = "PullRequest" if {"type:pr", "is:pr"} & {*words} else "Issue"
        nodes = [node for each in named or repositories.values() for node in listing(each, kind)["nodes"]]
        return {**connection(nodes), "issueCount": len(nodes)}

    return {
        "viewer": user_node("agent"),
        "user": user_node,
        "repository": repository,
        "search": search,
        "node": lambda id: find_node(repositories, id),
        "nodes": lambda ids: [find_node(repositories, each) for each in ids],
        **{name: partial(mutate, repositories, name) for name in MUTATIONS},
    }


def find_node(repositories: Repositories, node_id: str) -> Node | NotFound:
    """Return the error instead of raising it, so that it replaces only one item of a list."""
    by_id = {str(each.id): each for each in repositories.values()}
    match node_id.split("_"):
        case ["U", login]:
            return user_node(login)
        case ["R", key] if key in by_id:
            return repository_node(by_id[key])
        case ["I" | "PR", key, number] if key in by_id and int(number) <= len(by_id[key].issues):
            return issue_node(by_id[key], int(number))
        case ["IC", key, number] if key in by_id and int(number) <= len(by_id[key].comments):
            return comment_node(by_id[key], int(number))
        case ["LA", key, name] if key in by_id:
            return label_node(by_id[key], name)
        case ["REF", key, kind, name] if key in by_id:
            return child_node(by_id[key], "Ref", node_id, prefix=f"refs/{kind}/", name=name)
        case ["BPR", key, pattern] if key in by_id:
            return child_node(by_id[key], "BranchProtectionRule", node_id, pattern=pattern)
        case ["RRS", key] if key in by_id:
            return child_node(by_id[key], "RepositoryRuleset", node_id, source=repository_node(by_id[key]))
    return NotFound(f"Could not resolve to a node with the global id of '{node_id}'")


def user_node(login: str) -> Node:
    return {"__typename": "User", "id": f"U_{login}", "login": login}


def repository_node(repository: Repository) -> Node:
    owner, name = repository.name.split("/")
    return {
        "__typename": "Repository",
        "_repository": repository,
        "id": f"R_{repository.id}",
        "databaseId": repository.id,
        "name": name,
        "nameWithOwner": repository.name,
        "url": f"https://{HOST}/{repository.name}",
        "owner": {"__typename": "Organization", "id": "O_1", "login": owner},
        "viewerPermission": "WRITE",
        "defaultBranchRef": {"name": "main"},
        "labels": lambda **_: connection(label_node(repository, each) for each in LABELS),
        "label": partial(label_node, repository),
        "issues": partial(listing, repository, "Issue"),
        "pullRequests": partial(listing, repository, "PullRequest"),
        **dict.fromkeys(("assignableUsers", "suggestedActors"), connection(map(user_node, USERS))),
        **dict.fromkeys(("issue", "pullRequest", "issueOrPullRequest"), partial(issue_node, repository)),
        **dict.fromkeys(("hasIssuesEnabled", "mergeCommitAllowed", "squashMergeAllowed"), True),
    }


def listing(repository: Repository, kind: str, **filters: Any) -> Node:
    nodes = (issue_node(repository, number) for number in range(len(repository.issues), 0, -1))
    return connection(
        node
        for node in nodes
        if node["__typename"] == kind
        and node["state"] in (filters.get("states") or [node["state"]])
        and filters.get("headRefName") in (None, node["headRefName"])
    )


def child_node(repository: Repository, kind: str, node_id: str, **fields: Any) -> Node:
    parent = {"_repository": repository, "repository": repository_node(repository)}
    return {"__typename": kind, "id": node_id, "author": user_node("agent"), **parent, **fields}


def label_node(repository: Repository, name: str) -> Node:
    return child_node(repository, "Label", f"LA_{repository.id}_{name}", name=name, color="ededed")


def comment_node(repository: Repository, number: int) -> Node:
    comment = repository.comments[number - 1]
    return child_node(
        repository,
        "IssueComment",
        f"IC_{repository.id}_{number}",
        databaseId=number,
        body=comment["body"],
        url=f"{repository.page(comment['issue'])}#issuecomment-{number}",
        viewerDidAuthor=True,
        issue=lambda: issue_node(repository, comment["issue"]),
    )


def issue_node(repository: Repository, number: int) -> Node:
    if not 1 <= number <= len(repository.issues):
        raise NotFound(f"Could not resolve to an issue or pull request with the number of {number}.")
    issue = repository.find(number)
    comments = (n for n, comment in enumerate(repository.comments, 1) if comment["issue"] == number)
    check = {"__typename": "StatusContext", "context": "build", "state": "SUCCESS"}
    commit = {"oid": FIRST_COMMIT, "statusCheckRollup": {"contexts": connection([check])}}
    return child_node(
        repository,
        "PullRequest" if issue.head else "Issue",
        repository.node_id(number),
        number=number,
        url=repository.page(number),
        title=issue.title,
        body=issue.body,
        state="MERGED" if number in repository.merged else issue.state.upper(),
        closed=issue.state == "closed",
        labels=connection(label_node(repository, name) for name in issue.labels),
        assignees=connection(map(user_node, issue.assignees)),
        assignedActors=connection(map(user_node, issue.assignees)),
        comments=connection(comment_node(repository, each) for each in comments),
        headRefName=issue.head,
        headRefOid=repository.head_commit(number),
        baseRef={"compare": {"behindBy": 1}},
        headRepository=repository_node(repository),
        headRepositoryOwner=repository_node(repository)["owner"],
        baseRefName=issue.base,
        isDraft=issue.draft,
        mergeStateStatus="CLEAN",
        commits=connection([{"commit": commit}]),
    )


def mutate(repositories: Repositories, name: str, input: Node) -> Node:
    key, apply = MUTATIONS[name]
    target = find_node(repositories, input[key])
    if isinstance(target, NotFound):
        raise target
    if input.get("title") == "time out":
        raise TimeoutError("Something went wrong while executing your query")
    node = apply(target["_repository"], target.get("number", target.get("databaseId")), input)
    names = ("issue", "pullRequest", "issueComment", "labelable", "assignable")
    return {**dict.fromkeys(names, node), "commentEdge": {"node": node}}


def names_of(node_ids: Iterable[str]) -> list[str]:
    return sorted(node_id.rpartition("_")[2] for node_id in node_ids)


def update(issue: Issue, input: Node) -> None:
    given = {name: value for name, value in input.items() if value is not None}
    issue.update({name: given[name] for name in ("title", "body", "draft") if name in given})
    issue.state = given.get("state", issue.state).lower()
    issue.head, issue.base = given.get("headRefName", issue.head), given.get("baseRefName", issue.base)
    lists = {"labelIds": "labels", "assigneeIds": "assignees", "actorIds": "assignees"}
    issue.update({name: names_of(given[key]) for key, name in lists.items() if key in given})


def create(repository: Repository, _: int, input: Node) -> Node:
    return changing(update)(repository, repository.add_issue(input["title"]), input)


def add_comment(repository: Repository, number: int, input: Node) -> Node:
    repository.comments.append({"issue": number, "body": input["body"]})
    return comment_node(repository, len(repository.comments))


def edit_comment(repository: Repository, number: int, input: Node) -> Node:
    repository.comments[number - 1]["body"] = input["body"]
    return comment_node(repository, number)


def merge(repository: Repository, number: int, input: Node) -> Node:
    repository.merged.append(number)
    return setting(state="closed")(repository, number, input)


Mutation = Callable[[Repository, Any, Node], Node]


def changing(change: Callable[[Issue, Node], None]) -> Mutation:
    def apply(repository: Repository, number: int, input: Node) -> Node:
        change(repository.find(number), input)
        return issue_node(repository, number)

    return apply


def setting(**fields: Any) -> Mutation:
    return changing(lambda issue, _: issue.update(fields))


def starring(is_starred: bool) -> Mutation:
    def apply(repository: Repository, _: int, input: Node) -> Node:
        repository.is_starred = is_starred
        return repository_node(repository)

    return apply


def labelling(change: Callable[[Issue, list[str]], None]) -> Mutation:
    return changing(lambda issue, input: change(issue, names_of(input["labelIds"])))


# The input field that names each mutation's target, and its effect.
MUTATIONS: dict[str, tuple[str, Mutation]] = {
    "createIssue": ("repositoryId", create),
    "updateIssue": ("id", changing(update)),
    "closeIssue": ("issueId", setting(state="closed")),
    "reopenIssue": ("issueId", setting(state="open")),
    "addComment": ("subjectId", add_comment),
    "updateIssueComment": ("id", edit_comment),
    "addLabelsToLabelable": ("labelableId", labelling(Issue.add_labels)),
    "removeLabelsFromLabelable": ("labelableId", labelling(Issue.remove_labels)),
    "replaceActorsForAssignable": ("assignableId", changing(update)),
    "createPullRequest": ("repositoryId", create),
    "updatePullRequest": ("pullRequestId", changing(update)),
    "closePullRequest": ("pullRequestId", setting(state="closed")),
    "reopenPullRequest": ("pullRequestId", setting(state="open")),
    "markPullRequestReadyForReview": ("pullRequestId", setting(draft=False)),
    "convertPullRequestToDraft": ("pullRequestId", setting(draft=True)),
    "addPullRequestReview": ("pullRequestId", changing(lambda pr, input: pr.reviews.append(input["event"]))),
    "mergePullRequest": ("pullRequestId", merge),
    "addStar": ("starrableId", starring(True)),
    "removeStar": ("starrableId", starring(False)),
}
