"""A nested and a bulk edit of a dstack project. As a program, it sends no header of the guard."""

import sys
from collections.abc import Callable
from typing import Any

import httpx

ANN = {"Authorization": "Bearer ann-token"}
Send = Callable[[str, Any], httpx.Response]


class Members:
    """The agent replaces the list of members to add Carl, while Ann adds Dora."""

    expected = ("admin", "carl", "dora")

    def __init__(self, project: str) -> None:
        self._path = f"projects/{project}"

    def prepare(self, send: Send) -> None:
        send(f"{self._path}/set_members", {"members": [_member("admin")]}).raise_for_status()

    def read(self, send: Send) -> list[str]:
        members = send(f"{self._path}/get", None).raise_for_status().json()["members"]
        return sorted(each["user"]["username"] for each in members)

    def write(self, send: Send, names: list[str]) -> httpx.Response:
        return send(f"{self._path}/set_members", {"members": [*map(_member, [*names, "carl"])]})

    def interfere(self, send: Send) -> None:
        send(f"{self._path}/add_members", {"members": [_member("dora")]}).raise_for_status()


class Secrets:
    """The agent deletes all expired secrets, while Ann renews one."""

    expected = ("b=renewed",)

    def __init__(self, project: str) -> None:
        self._path = f"project/{project}/secrets"

    def prepare(self, send: Send) -> None:
        for name in "abc":
            send(f"{self._path}/create_or_update", {"name": name, "value": "expired"}).raise_for_status()

    def read(self, send: Send) -> list[str]:
        names = sorted(each["name"] for each in send(f"{self._path}/list", None).raise_for_status().json())
        return [f"{name}={send(f'{self._path}/get', {'name': name}).json()['value']}" for name in names]

    def write(self, send: Send, secrets: list[str]) -> httpx.Response:
        names = [each.removesuffix("=expired") for each in secrets if each.endswith("=expired")]
        return send(f"{self._path}/delete", {"secrets_names": names})

    def interfere(self, send: Send) -> None:
        send(f"{self._path}/create_or_update", {"name": "b", "value": "renewed"}).raise_for_status()


EDITS: dict[str, type[Members] | type[Secrets]] = {"nested": Members, "bulk": Secrets}


def _member(name: str) -> dict[str, str]:
    return {"username": name, "project_role": "admin"}


def sender(url: str, **options: Any) -> Send:
    return lambda path, body: httpx.post(f"{url}/api/{path}", json=body, timeout=60, **options)


if __name__ == "__main__":
    url, kind, project, *interferes = sys.argv[1:]
    edit, send = EDITS[kind](project), sender(url)
    seen = edit.read(send)
    if interferes:
        edit.interfere(sender(url, headers=ANN, trust_env=False))
    response = edit.write(send, seen)
    print(response.status_code, response.text)
