"""Random grants of all modes and sizes write at once, without a deadlock or a stale write."""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from .grants import Grant, announce, by_api, by_enter, by_judge
from .support import value

SCOPES = ["/**", "/**", "/p", "/p/**", "/p/r"]


def random_grant(rng: random.Random, cluster: str, fence: int) -> Grant:
    modes = rng.choice(["o", "o", "x", "xos"])
    scopes = {root + rng.choice(SCOPES): rng.choice(modes) for root in rng.sample("abc", rng.randint(1, 2))}
    if rng.random() < 0.2:
        scopes |= {rng.choice(["d/{}", "d{}"]).format(number): modes[0] for number in range(33)}
    if "x" not in scopes.values():
        scopes[f"ringfence-job/{rng.randrange(8)}"] = "x"
    return Grant(cluster, fence, scopes)


def covers(scope: str, other: str) -> bool:
    return scope == other or (scope.endswith("/**") and f"{other}/".startswith(scope[:-2]))


def conflict(first: Grant, second: Grant) -> bool:
    return any(
        (mode == "x" or mode != other_mode) and (covers(scope, other) or covers(other, scope))
        for (scope, mode), (other, other_mode) in itertools.product(
            first.scopes.items(), second.scopes.items()
        )
    )


@pytest.mark.long
def test_no_write_overlaps_or_follows_one_of_a_newer_conflicting_grant(connect, name):
    grants: list[Grant] = []
    fences, clock = itertools.count(1), itertools.count()

    def work(seed):
        rng, database, writes = random.Random(seed), connect(), []
        for _ in range(200):
            if not grants or rng.random() < 0.15:
                grants.append(random_grant(rng, name, next(fences)))
            grant = rng.choice(grants[-3:])
            if rng.random() < 0.6:
                announce(database, grant)
            write = rng.choice([by_api, by_enter, by_judge])
            commits = rng.random() < 0.9
            with database.transaction(force_rollback=not commits):
                if rng.random() < 0.5:
                    database.execute("SET LOCAL ringfence.lacks_room = on")
                if write(database, grant):
                    start = next(clock)
                    value(database, f"SELECT pg_sleep({rng.choice([0, 0, 0.15])})")
                    if commits:
                        writes.append((grant, start, next(clock)))
        return writes

    with ThreadPoolExecutor(8) as pool:
        writes = [write for own in pool.map(work, range(8)) for write in own]
    assert len(writes) > 200
    for (older, _, end), (newer, start, _) in itertools.permutations(writes, 2):
        assert not (older.fence < newer.fence and start < end and conflict(older, newer))
