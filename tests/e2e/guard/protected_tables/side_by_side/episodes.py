"""A history is a list of episodes. In each, an agent reads a new row and writes, and is disturbed once."""

import itertools
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, TypeVar

from .catalog import AFTER_COMMIT, ALL_ROWS, COMMIT, DISTURBANCES, GRANTS, HANDLERS, PREFIXES

T = TypeVar("T")


@dataclass(frozen=True)
class Episode:
    """Most values are keys in `catalog.py`. The defaults are those of the common write."""

    table: str = "notes"
    # What happens to the row before the read: `nothing`, `edit`, `save`, `many edits` or `new partition`.
    past: str = "edit"
    # The row of the route: `row` or `new`.
    subject: str = "row"
    lease: str = "row"
    # How the database knows the lease: `not at all`, `announced` or `presented`.
    known: str = "presented"
    is_renewed: bool = True
    grant: str = "plain"
    read: str = "direct"
    # Whether the agent repeats its direct read just before the admission, and keeps any approval.
    reads_again: bool = False
    route: str = "plain"
    policy: str | None = None
    handler: str = "edit"
    checks_early: bool = False
    disturbance: str = "none"
    moment: str = "after the read"
    # A further write: `retry`, `other command`, `next save`, `late rival` or `new read`.
    sequel: str | None = None

    def __repr__(self) -> str:
        chosen = (each.name for each in fields(self) if getattr(self, each.name) != each.default)
        return f"Episode({', '.join(f'{name}={getattr(self, name)!r}' for name in chosen)})"

    @property
    def expects_approval(self) -> bool:
        if self.policy == "hold deletions":
            return "delete" in self.handler
        return self.policy is not None and self.policy != "hold all but edits" and "deny" not in self.policy

    @property
    def may_compact(self) -> bool:
        return self.past == "many edits" or self.disturbance == "own saves" or "many" in self.handler


def each_of(name: str, *values: str, **common: Any) -> list[dict[str, Any]]:
    return [common | {name: value} for value in values]


EDIT_BEFORE_ADMISSION = {"disturbance": "edit", "moment": "before the admission"}
# For each feature, the ways in which an episode uses it.
VARIANTS = {
    "approvals": [
        *each_of("route", "plain", "effect", "unprotected effect", "further action", policy="approval"),
        {"policy": "approval", "read": "If-Match"},
        *each_of("policy", "approval", "hold edits", reads_again=True, **EDIT_BEFORE_ADMISSION),
        {"policy": "hold all", "route": "summary", "reads_again": True, **EDIT_BEFORE_ADMISSION},
        {"policy": "approval", "disturbance": "withdrawal"},
        {
            "policy": "approval",
            "route": "unprotected effect",
            "disturbance": "edit",
            "moment": "after the read",
        },
    ],
    "rules on rows": [
        *each_of("policy", "hold edits", "deny edits", "hold deletions"),
        *each_of("policy", "hold edits by a pattern", "hold all but edits"),
        {"policy": "deny deletions", "handler": "edit and delete"},
        *each_of("policy", "hold deletions", "deny deletions", handler="delete", lease="shop"),
        {"policy": "hold edits", "handler": "touch", "table": "products"},
        {"policy": "hold creations", "handler": "insert", "route": "create", "lease": "subtree"},
    ],
    "summaries": [
        *each_of(
            "handler", "edit", "delete", "edit two rows", route="summary", policy="hold all", lease="shop"
        ),
        {"route": "summary", "policy": "hold all", "table": "products", "handler": "edit with its parts"},
        {"route": "summary"},
    ],
    "effects": [
        *each_of("route", "effect", "unprotected effect"),
        *each_of("handler", "nothing", "edit two rows", "decline", route="effect", lease="subtree"),
    ],
    "shared scopes": [
        *each_of(
            "route", "plain", "effect", "own version", lease="shared row", disturbance="edit of the next row"
        ),
        *each_of("lease", "shared row", "shared subtree"),
    ],
    "checked reads": [
        *each_of("read", "checked", "checked alone"),
        *each_of("disturbance", "edit of the next row", "new ID", read="checked", moment="after the read"),
        {"read": "checked", "disturbance": "edit of the next row", "moment": "after a statement"},
        {"read": "checked", "handler": "edit two rows", "lease": "subtree"},
    ],
    "other headers": [
        *each_of("read", "same body", "two direct reads", reads_again=True, **EDIT_BEFORE_ADMISSION),
        {"read": "outdated", "past": "save"},
        *each_of("read", "other database", "two databases", "foreign direct read"),
        *each_of("read", "short position", "short direct read", "short writer"),
    ],
    "other leases": each_of("lease", "two rows", "many rows", "job", "only shared", "another row"),
    "other grants": each_of("grant", *(name for name in GRANTS if name != "plain")),
    "refused routes": [
        {"route": "compensation"},
        {"route": "undecided", "handler": "commit twice", "sequel": "next save"},
    ],
    "other routes": [
        {"route": "create by ID", "disturbance": "edit", "moment": "after the read"},
        *each_of("route", "own version", "business key", "direct", "alone", "further action"),
        *each_of("route", "collection", "padded ID", lease="subtree"),
    ],
    "other handlers": [
        *each_of("handler", "edit twice", "nothing", "keep the values", "decline", "reset all settings"),
        *each_of("handler", "make constraints immediate", "edit and delete", "nothing and commit"),
    ],
    "several rows": [
        *each_of("handler", "edit the next row first", "edit very many rows", lease="subtree"),
        *each_of(
            "handler",
            "edit two rows",
            "edit and keep the next row",
            lease="subtree",
            disturbance="edit of the next row",
        ),
        *each_of("handler", "edit two rows", "edit the next row", "edit many rows", lease="subtree"),
        *each_of("lease", "row", "two rows", handler="edit two rows"),
    ],
    "creates": [
        *each_of("handler", "insert", "insert and edit", route="create", lease="subtree"),
        *each_of("read", "If-None-Match", "direct", subject="new", handler="insert"),
        {"subject": "new", "handler": "insert", "read": "If-None-Match", "disturbance": "insertion"},
        {"handler": "upsert", "lease": "subtree"},
    ],
    "deletes": [
        *each_of("handler", "delete", "replace", "renumber", lease="shop"),
        *each_of("lease", "shop", "row", handler="delete", table="products"),
    ],
    "child tables": [
        *each_of(
            "handler",
            "edit a part",
            "edit with its parts",
            "add a part",
            "edit and add a label",
            table="products",
        ),
        *each_of("handler", "move a part", "add a part without a parent", table="products", lease="subtree"),
    ],
    "ignored columns": each_of("handler", "touch", "edit and touch", table="products"),
    "independent columns": [
        *each_of("handler", "edit", "sell", route="disregards sales", table="products", disturbance="sale"),
        *each_of("handler", "sell", "sell and edit", "edit and sell", table="products"),
    ],
    "unprotected tables": [
        *each_of("handler", "edit a log", "edit only a log", "add a log", "edit a session"),
        {"handler": "edit a new table", "disturbance": "new table", "moment": "after the admission"},
        {"handler": "edit a new table", "disturbance": "new table", "moment": "after the read"},
        *each_of("handler", "truncate a protected table", "truncate another table", "edit without triggers"),
        {"handler": "rename a column"},
    ],
    "nested writes": each_of("handler", "nest", "nest first", "nest and decline that", lease="subtree"),
    "handler commits": [
        *each_of("handler", "commit", "commit twice", "commit and edit the next row", lease="subtree"),
        *each_of("route", "effect", "own version", handler="commit twice"),
        {"handler": "insert and commit", "route": "create", "lease": "subtree"},
    ],
    "savepoints": each_of(
        "handler",
        "undo",
        "undo and edit",
        "undo the next row",
        "undo a log",
        "undo a log at once",
        lease="subtree",
    ),
    "partitions": each_of("past", "new partition", "edit", table="events"),
    "compaction": [
        *each_of("read", "direct", "version only", past="many edits"),
        {"past": "many edits", "disturbance": "maintenance"},
        {"disturbance": "own saves"},
    ],
    "restarts": [{"disturbance": "restart", "is_renewed": is_renewed} for is_renewed in (True, False)],
}
READS = ["direct"] * 4 + ["general", "general", "If-Match", "only direct", "both", "version only", "nothing"]
READS += ["checked", "checked alone"]


def deck(rng: random.Random, cards: Sequence[T]) -> Iterator[T]:
    """Yield every card before any comes again, so that a short history has many different ones."""
    while True:
        yield from rng.sample(cards, len(cards))


def disturbed(rng: random.Random, name: str, **chosen: Any) -> Episode:
    name = chosen.get("disturbance", name)
    disturbance = DISTURBANCES[name]
    episode = Episode(
        table=disturbance.table or rng.choice(["notes", *PREFIXES]),
        past=rng.choice(["nothing", "edit", "edit", "save"]),
        lease=rng.choice(["row", "row", "subtree", "subtree", "optimistic"]),
        known=rng.choice(["presented"] * 4 + ["announced", "not at all"]),
        read=rng.choice(READS),
        reads_again=rng.random() < 0.15,
        route=rng.choice(["plain"] * 4 + ["checked at the end", "account", "atomic"]),
        checks_early=rng.random() < 0.5,
        disturbance=name,
        moment=rng.choice(disturbance.moments),
        sequel=rng.choice(
            [None, None, None, "retry", "other command", "next save", "late rival", "new read"]
        ),
    )
    episode = replace(episode, **chosen)

    has_gap = COMMIT in HANDLERS[episode.handler] and "before the end" in disturbance.moments
    return replace(episode, moment=AFTER_COMMIT) if has_gap and rng.random() < 0.6 else episode


def seeded(seed: int, plain_writes: int, rounds: int) -> list[Episode]:
    """Return plain writes and, in each round, one episode for each feature."""
    rng = random.Random(seed)
    brief = [name for name, each in DISTURBANCES.items() if not each.lasts and name != "own saves"]
    names, lasting = deck(rng, brief), deck(rng, ["reseed", "new epoch", "crash"])

    episodes = [disturbed(rng, next(names)) for _ in range(plain_writes)]
    episodes += [disturbed(rng, next(lasting)) for _ in range(rounds)]
    names = (name for name in names if name != ALL_ROWS)
    for variants in VARIANTS.values():
        cards = deck(rng, variants)
        # A disturbance often ends a write before its handler, so the first use of a feature has none.
        episodes.append(disturbed(rng, "none", **{"read": "direct"} | next(cards)))
        episodes += [disturbed(rng, next(names), **next(cards)) for _ in range(rounds - 1)]

    rng.shuffle(episodes)
    late = [each for each in episodes if DISTURBANCES[each.disturbance].lasts]
    episodes = [each for each in episodes if not DISTURBANCES[each.disturbance].lasts]
    for episode in late:
        episodes.insert(len(episodes) - rng.randrange(len(episodes) // 6), episode)
    return episodes


def every_moment(read: str) -> list[Episode]:
    """Return the common write with each disturbance at each of its moments. A seed misses most of these."""
    cases = [(name, each, moment) for name, each in DISTURBANCES.items() for moment in each.moments]
    turns = itertools.cycle(itertools.product(["row", "subtree"], [True, False, True]))
    return [
        Episode(
            table=each.table or "notes",
            lease=lease,
            read=read,
            checks_early=checks_early,
            disturbance=name,
            moment=moment,
            sequel="next save",
        )
        for (name, each, moment), (lease, checks_early) in zip(cases, turns, strict=False)
    ]


def every_variant() -> list[Episode]:
    common = Episode(sequel="late rival")
    return [replace(common, **each) for variants in VARIANTS.values() for each in variants]
