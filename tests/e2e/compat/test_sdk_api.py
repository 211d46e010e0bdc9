"""The SDKs' public APIs stay compatible with each release. Injected changes test the comparisons."""

import shutil
from fnmatch import fnmatchcase

import pytest

from harness import REPOSITORY

from .releases import matrix_since, only, releases_since
from .sdk_api import python_changes, typescript_changes

# Reported changes that break no caller of 0.1.1, as {glob pattern: reason}.
ACCEPTED_0_1_1 = {
    "ErrorDetails: *: interface ErrorDetails *": "It declares `cause` itself, for targets before ES2022.",
    "OnceOptions: removed or changed: store: *": "The option became optional.",
    "GuardedRoutes: removed or changed: constructor(*": "Only the type of the class is exported.",
    "RouteOptions: removed or changed: *": "The members are now inherited from `WriteRouteOptions`.",
    "RouteOptions: now required: interface *": "The members are now inherited from `WriteRouteOptions`.",
    "Transaction: removed or changed: *": "The type was not exported; `transaction` now spells it out.",
    "*Lease.__*enter__: *different kind of object": "An alias of a method became a method.",
}
ACCEPTED_0_1_2 = {
    "*.once: Parameter default was changed": "`no_effect` is `None`, so that `()` can be a choice.",
    "Guard: removed or changed: reseed(*": "`scopes` became optional, and it returns a report.",
    "Guard: removed or changed: resolve(*": "The operation has a new optional member.",
    "gatewayFetch: *": "Its first parameter also takes a lease.",
}
ACCEPTED_0_1_3 = {
    f"TakeOptions: {change}": "The alias became an interface with further optional members."
    for change in ("removed or changed: type *", "now required: interface *", "now required: }")
} | {"LeaseLost: removed or changed: constructor(*": "It has a new optional parameter."}
ACCEPTED_0_1_4 = {
    f"*Routes: removed or changed: {member}*": "It has a second overload for protected routes."
    for member in ("effect<", "readonly put:", "readonly patch:", "readonly post:", "readonly delete:")
} | {
    "RouteTable: removed or changed: write<*": "The options have further optional members.",
    "RouteTable: removed or changed: effect<*": "The options have further optional members.",
    "Guard: removed or changed: readonly cluster: *": "The property became a getter.",
    "AlreadyWritten: removed or changed: constructor(*": "It has a new optional parameter.",
    "TakenLease: removed or changed: step<*": "It has a new optional parameter.",
    "ringfence*.Job: *different kind of object": "It is an alias of `PlannedJob`.",
    "Job: *": "It is an alias of `PlannedJob`.",
    "JobResults: *: type JobResults<*": "It calls `Job` by its new name, `PlannedJob`.",
    "Client: removed or changed: runJobs<*": "It calls `Job` by its new name, `PlannedJob`.",
    "AssignOptions: removed or changed: *": "The members are now inherited from `AssignJobOptions`.",
    "AssignOptions: now required: interface *": "The members are now inherited from `AssignJobOptions`.",
    **{
        f"{owner}: now required: {member}*": "It belongs to the optional `attention` or `tool`."
        for owner, members in {
            "AssignedJob": ("cause:", "}"),
            "HistoryEntry": ("arguments:", "conversation:", "name:", "reply:", "}"),
        }.items()
        for member in members
    },
}
ACCEPTED_0_1_5: dict[str, str] = {
    "FinishOptions: *dismiss*": "A FailedCall is a ToolCall with further optional members.",
    "Unfinished: *readonly calls:*": "A FailedCall is a ToolCall with further optional members.",
}
ACCEPTED_0_1_6 = {
    "Client: removed or changed: cancelAssignment(*": "The options have a further optional member.",
    "TakenLease: removed or changed: pause()*": "It has a new optional parameter.",
    "AgentJob: removed or changed: *Promise<ToolCall*": "An UnappliedCall is a ToolCall with more members.",
    "GatewayOptions: *: interface GatewayOptions *": "It omits only a new option of `guardFetch`.",
    "*Routes: removed or changed: etag(*": "It has a new optional parameter.",
    "WriteRouteOptions: *: interface WriteRouteOptions<*": "It inherits further optional members.",
} | {
    f"*.{name}: Parameter default was changed": "`routing` is `None`, so that `()` can turn probes off."
    for name in ("take", "assigned_task", "assigned")
}
ACCEPTED_0_1_7 = {
    "*Call.__hash__: *removed": "It is inherited from `ToolCall`, and gives the same value.",
    "*Routes: removed or changed: etag(*": "Its `resource` can also be null.",
    "RouteTable: removed or changed: *direct?: string): *": "`direct` can also be true.",
}
ACCEPTED_0_1_8 = {
    "Client: removed or changed: assign*": "`scopes` can also have a pool.",
    "Run: removed or changed: lease*": "`scopes` can also have a pool.",
    "GatewayOptions: *: interface GatewayOptions extends Omit<FetchOptions, *": "It omits a new option.",
    "FinishOptions: removed or changed: dismiss?: *": "It can also return a promise.",
    "OnceOptions: removed or changed: noEffect?: *": "It can also return a promise.",
}
# An entry also holds for the earlier releases.
ACCEPTED = {
    "0.1.1": ACCEPTED_0_1_1,
    "0.1.2": ACCEPTED_0_1_2,
    "0.1.3": ACCEPTED_0_1_3,
    "0.1.4": ACCEPTED_0_1_4,
    "0.1.5": ACCEPTED_0_1_5,
    "0.1.6": ACCEPTED_0_1_6,
    "0.1.7": ACCEPTED_0_1_7,
    "0.1.8": ACCEPTED_0_1_8,
}


def assert_accepted(release, changes):
    accepted = [glob for each in releases_since(release.version) for glob in ACCEPTED[each.version]]
    unexpected = [change for change in changes if not any(fnmatchcase(change, glob) for glob in accepted)]
    assert not unexpected, "\n".join(unexpected)


def inject(package, copy, edits):
    shutil.copytree(package, copy)
    for name, before, after, _ in edits:
        text = (copy / name).read_text()
        assert before in text, f"{name} has no {before}"
        (copy / name).write_text(text.replace(before, after, 1))
    return copy


def assert_exactly_reported(changes, edits):
    """An edit that expects `None` is compatible."""
    expected = [pattern for *_, pattern in edits if pattern]
    assert [glob for glob in expected if not any(fnmatchcase(change, glob) for change in changes)] == [], (
        changes
    )
    assert [change for change in changes if not any(fnmatchcase(change, glob) for glob in expected)] == []


@pytest.fixture
def baseline(release, tmp_path):
    return release.unpack("sdk-api.tar.xz", tmp_path / "baseline")


@matrix_since("0.1.1")
def test_the_python_api_is_compatible(release, baseline):
    assert_accepted(release, python_changes(baseline / "python", REPOSITORY / "sdk/python/src"))


@matrix_since("0.1.1")
def test_the_typescript_api_is_compatible(release, baseline, tmp_path):
    changes = typescript_changes(baseline / "typescript", REPOSITORY / "sdk/typescript", tmp_path)
    assert_accepted(release, changes)


@only("0.1.1")
def test_changes_to_the_python_api_are_reported(baseline, tmp_path):
    edits = [
        ("ringfence/__init__.py", "from ._jobs import Job\n", "", "ringfence.Job: *removed"),
        ("ringfence/_store.py", "def key(self, slot", "def key(self, name", "*IntentStore.key: Parameter*"),
        ("ringfence/_once.py", "idempotent: bool = False", "idempotent: bool", "*.once: *now required"),
        ("ringfence/_once.py", "ttl: Duration = 10", "ttl: Duration = 5", "*.once: *default*"),
        ("ringfence/guard/_migrations.py", "def migrate(", "def migrate(new, ", "*.migrate: *"),
        ("ringfence/_store.py", "directory: File)", "directory: File, new: int = 0)", None),
        ("ringfence/_store.py", "def _file(", "def _renamed(", None),
        (
            "ringfence/errors.py",
            "class LeaseLost(Gone)",
            "class LeaseLost(Error)",
            "*.LeaseLost: Base class*",
        ),
    ]
    changed = inject(baseline / "python", tmp_path / "changed", edits)
    assert_exactly_reported(python_changes(baseline / "python", changed), edits)


@pytest.mark.long
@only("0.1.1")
def test_changes_to_the_typescript_api_are_reported(baseline, tmp_path):
    edits = [
        ("dist/index.d.ts", "canonicalJson, ", "", "*: removed or changed: *canonicalJson*"),
        ("dist/guard/index.d.ts", 'export { migrate } from "./migrate.js";', "", "*: removed*migrate*"),
        ("dist/once/store.d.ts", "key(slot: string)", "key(slot: number)", "IntentStore: removed*key(*"),
        ("dist/once/once.d.ts", "idempotent?: boolean;", "", "OnceOptions: removed*idempotent*"),
        (
            "dist/once/once.d.ts",
            "action: string;",
            "action: string; id: 1;",
            "OnceOptions: now required: id*",
        ),
        ("dist/once/once.d.ts", "action: string;", "action: string; added?: 1;", None),
        ("dist/client.d.ts", "close(): ", "added(): void; close(): ", None),
    ]
    changed = inject(baseline / "typescript", tmp_path / "changed", edits)
    assert_exactly_reported(typescript_changes(baseline / "typescript", changed, tmp_path), edits)
