"""Runs `collide` and `policy check` on the service of a guide."""

import json
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .guide import Guide

Shell = Callable[[str, int], str]
"""Runs a script, checks its exit code and returns its output."""

RUN_SQL = "import psycopg, sys; psycopg.connect(sys.argv[1], autocommit=True).execute(sys.argv[2])"
# These need a policy, a way to kill the service, or inputs that the guides' routes lack.
INAPPLICABLE = {"other-approval", "worker-killed", "variant", "fault"}


def protected_row(
    resource: str, path: str, body: dict[str, str], database: str, update: str
) -> dict[str, Any]:
    """Return the routes file for one existing row, which a person edits with the SQL in `update`."""
    return {
        "resource": resource,
        "read": {"path": path},
        "writes": [{"name": "edit", "method": "PUT", "path": path, "body": body}],
        "outside_edit": [sys.executable, "-c", RUN_SQL, database, update],
    }


def product(database: str) -> dict[str, Any]:
    update = "UPDATE products SET cents = {number} WHERE id = 1"
    return protected_row("shop/products/1", "/products/1", {"cents": "{number}"}, database, update)


def note(database: str, table: str) -> dict[str, Any]:
    update = f"UPDATE {table} SET text = '{{value}}' WHERE id = 1"
    return protected_row("note/1", "/notes/1", {"text": "{value}"}, database, update)


def versioned_note(path: str) -> dict[str, Any]:
    write = {"name": "edit", "method": "PUT", "path": path, "body": {"text": "{value}"}}
    return {"resource": "note/{id}", "read": {"path": path}, "writes": [write]}


class Tools:
    """The commands for the service at `url`. `shell` runs in `directory`."""

    def __init__(self, shell: Shell, directory: Path, url: str) -> None:
        self._shell = shell
        self._directory = directory
        self._url = url

    @classmethod
    def of(cls, guide: Guide, port: int = 8080) -> "Tools":
        return cls(guide.shell, guide.directory, guide.url(port))

    def assert_safe(self, routes: dict[str, Any], *, gate: bool = False) -> None:
        """Every scenario that applies must run, because a skipped one also gives the exit code 0."""
        # `revoked` gives the service a fixed time, which a busy machine can exceed.
        (self._directory / "routes.yaml").write_text(json.dumps(routes | {"follows_revocations": False}))
        options = ["--target", self._url, "--header", "Authorization: Bearer bot-token", "--output", "json"]
        command = ["ringfence", "collide", "routes.yaml", *options, *(["--gate"] if gate else [])]
        report = json.loads(self._shell(shlex.join(command), 0))

        verdicts = {outcome["scene"]: outcome["verdict"] for outcome in report["outcomes"]}
        skipped = INAPPLICABLE | {"revoked", "create-race" if "outside_edit" in routes else "outside-edit"}
        assert verdicts == {name: "skipped" if name in skipped else "safe" for name in verdicts}, report
        assert verdicts.keys() >= {"proper", "first-test"}
        assert ("race" in verdicts) != gate

    def check_policy(self, rules: str, *options: str, status: int = 0, account: str = "bot") -> str:
        (self._directory / "policy.yaml").write_text(f"rules: [{rules}]")
        (self._directory / "token").write_text(f"{account}-token")
        command = [
            "ringfence",
            "policy",
            "check",
            "policy.yaml",
            "--service",
            self._url,
            "--token-file",
            "token",
        ]
        return self._shell(shlex.join([*command, *options]) + " 2>&1", status)

    def assert_checks_rules(self, collection: str, sql: Callable[[str], object]) -> None:
        """The service has a route with the action `edit`, and gets a protected table that no route names."""
        sql(
            "CREATE TABLE invoices (id int PRIMARY KEY); SELECT ringfence.protect('invoices', 'invoice/{id}')"
        )
        self.check_policy(
            f"{{scope: {collection}/**, actions: [edit]}}, {{scope: invoice/*, actions: [delete]}}"
        )

        output = self.check_policy(
            f"{{scope: {collection}/**, actions: [edits]}}, {{scope: invoices/*}}", status=1
        )
        assert "the nearest action is `edit`" in output
        assert "the nearest scope is `invoice/*`" in output

        assert "did not list its protected tables" in self.check_policy("", status=1, account="ann")
