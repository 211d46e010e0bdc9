"""Installs a schema, plays a history on it, and replaces the values that differ between any two runs."""

import re
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import Any

from guard.sql.support import Json
from harness import Postgres

from .catalog import PREFIXES, PROTECT, SHOP
from .episodes import Episode
from .player import Player, Stage
from .schemas import Schema

# Only a superuser can make a session apply changes as a logical subscriber does.
SUBSCRIBER = """CREATE FUNCTION become_subscriber() RETURNS text LANGUAGE sql SECURITY DEFINER AS
    $$ SELECT set_config('session_replication_role', 'replica', true) $$"""
# The members of a verdict that a guard reads. The others are the schema's notes for itself.
PUBLIC = {
    "verdict",
    "scope",
    "mode",
    "needs_approval",
    "approval",
    "summary",
    "begun",
    "protected",
    "version",
}
PUBLIC |= {"position", "writer", "is_latest", "tracked"}
RANDOM = {"seal", "at", "left_ms", "retry_after_ms", "transaction"}

VERSION = re.compile(r"(?<![\w.])\d{11,15}(?!\w|\.\w)")
POSITION = re.compile(r"[0-9a-f]{20}\.[0-9a-f]{13}(-[0-9a-f]+)*")
NEW_WRITER = re.compile(r"\b(?!0{31})[0-9a-f]{32}\b")
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")


def start_server() -> Postgres:
    """Nothing else takes a lock or a transaction ID in this server, so a history repeats exactly."""
    server = Postgres()
    server.sql(server.create_database(), "ALTER SYSTEM SET autovacuum = off; SELECT pg_reload_conf()")
    return server


def play(
    server: Postgres, history: list[Episode], schema: Schema, shortcuts: set[str] | None = None
) -> Generator[Json, None, None]:
    """Yield the trace of each episode, and add the shortcuts that it has taken to `shortcuts`."""
    tables = SHOP.format(episodes=len(history)) + ";".join(PROTECT.values())
    with schema.database(server, tables) as dsn:
        server.sql(dsn.replace("user=app_owner", "user=postgres"), SUBSCRIBER)

        with closing(Stage(server, dsn, set() if shortcuts is None else shortcuts)) as stage:
            stage.other.execute("SELECT ringfence.notice_layouts()")
            for number, episode in enumerate(history, 1):
                try:
                    trace = Player(stage, number, episode).play()
                except Exception as error:
                    error.add_note(f"in episode {number}: {episode}")
                    raise
                yield Normalizer(episode, trace).apply(trace)


class Normalizer:
    def __init__(self, episode: Episode, trace: Json) -> None:
        self.episode, self.first_version, read = episode, trace["first_version"], trace["read"]
        self.read = {read["general"], read["direct"].rpartition("=")[2]}

    def apply(self, item: Any) -> Any:
        if isinstance(item, dict):
            return {name: self.apply(member) for name, member in self.comparable(item).items()}
        if isinstance(item, list):
            return [self.apply(each) for each in item]
        if isinstance(item, int) and item > 10**10:
            return self.relative(item)
        if not isinstance(item, str):
            return item

        item = POSITION.sub(lambda found: "READ" if found[0] in self.read else "POSITION", item)
        item = TIME.sub("TIME", NEW_WRITER.sub("WRITER", item))
        return VERSION.sub(lambda found: self.relative(int(found[0])), item)

    def relative(self, version: int) -> str:
        """A restart or a reseed moves all versions by a multiple of 1,024 that depends on the time."""
        moves, rest = divmod(version - self.first_version + 512, 1024)
        return f"{'moved' if moves else 'first'}{rest - 512:+}"

    def comparable(self, item: Json) -> Json:
        hidden = set(RANDOM)
        if item.get("verdict") == "permitted":
            hidden |= item.keys() - PUBLIC
        # A sum keeps less about its parts, and which records are compacted depends on transaction IDs.
        if self.episode.may_compact and item.get("verdict") == "refused":
            hidden |= {"changes", "detail"}
        # The versions of another table have another origin, so only their distance counts.
        if "replaced_version" in item and not item["resource"].startswith(PREFIXES[self.episode.table]):
            advance = item.get("version") and int(item["version"]) - int(item["replaced_version"])
            item = item | {"replaced_version": None, "version": advance}
        return {name: member for name, member in item.items() if name not in hidden}


def differences(expected: Any, actual: Any, path: str = "") -> Iterator[str]:
    if isinstance(expected, dict) and isinstance(actual, dict):
        for name in expected | actual:
            yield from differences(expected.get(name, "absent"), actual.get(name, "absent"), f"{path}.{name}")
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for index, pair in enumerate(zip(expected, actual, strict=True)):
            yield from differences(pair[0], pair[1], f"{path}[{index}]")
    elif expected != actual:
        yield f"{path}: expected {expected!r}, found {actual!r}"
