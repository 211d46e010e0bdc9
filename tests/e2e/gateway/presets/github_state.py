"""The repositories of the GitHub mock, and their REST representations."""

import base64
import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from . import github_openapi as openapi

HOST = "github.example.test"
API = f"https://{HOST}/api/v3"
TIME = "2026-01-01T00:00:00Z"
TIMES = {"created_at": TIME, "updated_at": TIME}
FIRST_COMMIT = "a" * 40
LABELS = ("bug", "docs", "urgent")
USERS = ("agent", "alice")


class Rejected(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass
class Issue:
    """An issue, or a pull request if it has a `head` branch."""

    title: str
    body: str | None = None
    state: str = "open"
    labels: list[str] = field(default_factory=list)
    assignees: list[str] = field(default_factory=list)
    head: str | None = None
    base: str = "main"
    draft: bool = False
    reviews: list[str] = field(default_factory=list)
    changed_files: list[dict[str, str]] = field(default_factory=list)

    def update(self, fields: dict[str, Any]) -> None:
        vars(self).update({name: value for name, value in fields.items() if name in vars(self)})

    def add_labels(self, names: Iterable[str]) -> None:
        self.labels = sorted({*self.labels, *names})

    def remove_labels(self, names: Iterable[str]) -> None:
        self.labels = sorted({*self.labels} - {*names})


@dataclass
class Repository:
    id: int
    name: str
    issues: list[Issue] = field(default_factory=list)
    comments: list[dict[str, Any]] = field(default_factory=list)
    files: dict[str, bytes] = field(default_factory=dict)
    refs: dict[str, str] = field(default_factory=lambda: {"heads/main": FIRST_COMMIT})
    merged: list[int] = field(default_factory=list)
    is_starred: bool = False

    @property
    def url(self) -> str:
        return f"{API}/repos/{self.name}"

    def add_issue(self, title: str, body: str | None = None, **fields: Any) -> int:
        self.issues.append(Issue(title, body, **fields))
        return len(self.issues)

    def find(self, number: int) -> Issue:
        if not 1 <= number <= len(self.issues):
            raise Rejected(404, "Not Found")
        return self.issues[number - 1]

    def node_id(self, number: int) -> str:
        return f"{'PR' if self.find(number).head else 'I'}_{self.id}_{number}"

    def page(self, number: int) -> str:
        return f"https://{HOST}/{self.name}/{'pull' if self.find(number).head else 'issues'}/{number}"

    def labels(self, number: int) -> list[dict[str, Any]]:
        return [
            openapi.complete("label", name=name, node_id=f"LA_{self.id}_{name}", description="")
            for name in self.find(number).labels
        ]

    def issue(self, number: int) -> dict[str, Any]:
        links = dict.fromkeys(("url", "html_url", "diff_url", "patch_url"), f"{self.url}/pulls/{number}")
        return openapi.complete(
            "issue",
            **self._common_fields(number),
            **({"pull_request": links} if self.find(number).head else {}),
            url=f"{self.url}/issues/{number}",
            repository_url=self.url,
        )

    def pull(self, number: int) -> dict[str, Any]:
        stored = self.find(number)
        if not stored.head:
            raise Rejected(404, "Not Found")
        pull = openapi.complete(
            "pull-request",
            **self._common_fields(number),
            url=f"{self.url}/pulls/{number}",
            issue_url=f"{self.url}/issues/{number}",
            draft=stored.draft,
            merged=number in self.merged,
        )
        pull["head"]["ref"], pull["base"]["ref"] = stored.head, stored.base
        pull["head"]["sha"], pull["head"]["repo"]["full_name"] = self.head_commit(number), self.name
        return pull

    def head_commit(self, number: int) -> str:
        return self.refs.get(f"heads/{self.find(number).head}", FIRST_COMMIT)

    def _common_fields(self, number: int) -> dict[str, Any]:
        issue = self.find(number)
        return {
            **TIMES,
            "id": self.id * 1000 + number,
            "node_id": self.node_id(number),
            "number": number,
            "title": issue.title,
            "body": issue.body,
            "state": issue.state,
            "labels": self.labels(number),
            "assignees": [openapi.complete("simple-user", login=login) for login in issue.assignees],
            "comments": sum(comment["issue"] == number for comment in self.comments),
            "comments_url": f"{self.url}/issues/{number}/comments",
            "html_url": self.page(number),
        }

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
