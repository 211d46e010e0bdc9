"""People and agents of two tenants overlap under row-level security, and the rows judge the result.

A seed fixes each caller's requests, but not their timing. `RINGFENCE_SEEDS=0..20` selects other seeds.
"""

import json
import os
import random
import sys
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import psycopg
import pytest
from ringfence.guard import migrate

from guard.sql.examples import database_url
from harness import Process, reserve_port, wait_until
from harness.api import HTTP

from ..library.support import JWKS, grant_for

STYLES = {
    "fastapi": ["sync", "async"],
    "starlette": ["async"],
    "flask": ["sync"],
    "django": ["sync", "async", "api"],
}
SEEDS = range(*map(int, os.environ.get("RINGFENCE_SEEDS", "0..1").split("..")))
# Everyone in a tenant writes to its first item, only its agent to the second, and nobody to the third.
ITEMS = {"red": (1, 2, 3), "blue": (4, 5, 6)}
PEOPLE = [f"{name}@{tenant}" for name in ("ann", "bob") for tenant in ITEMS]
AGENTS = [f"bot@{tenant}" for tenant in ITEMS]
# The statuses that each kind of request may get. In a `retried` one, the handler catches an `IntegrityError`.
PERSON_STATUSES = {"shared": {200}, "retried": {200}, "foreign": {404}}
AGENT_STATUSES = {
    "own": {200},
    "retried": {200},
    "shared": {200, 412, 503},
    "stale": {412},
    "too wide": {403},
    "foreign": {404, 412, 503},
}
SCHEMA = """
    DROP TABLE IF EXISTS edits, items;
    CREATE TABLE items (id int PRIMARY KEY, tenant text NOT NULL, count int NOT NULL DEFAULT 0);
    CREATE TABLE edits (id serial PRIMARY KEY, item int REFERENCES items, token text NOT NULL,
        tenant text NOT NULL DEFAULT current_setting('app.tenant'));
    INSERT INTO items SELECT id, CASE WHEN id < 4 THEN 'red' ELSE 'blue' END FROM generate_series(1, 6) AS id;
    ALTER TABLE items ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY own ON items USING (tenant = current_setting('app.tenant', true))"""
PROTECT = "SELECT ringfence.protect('items', 'item/{id}'), ringfence.protect('edits', 'item/{item}')"


class Result(NamedTuple):
    token: str
    item: int
    tenant: str
    status: int


@pytest.fixture
def owner_dsn(postgres, dsn):
    """Row-level security does not apply to a superuser."""
    role, name = f"owner_{uuid.uuid4().hex}", dsn.rpartition("dbname=")[2]
    postgres.sql(dsn, f"CREATE ROLE {role} LOGIN; ALTER DATABASE {name} OWNER TO {role}")
    return f"{dsn} user={role}"


@contextmanager
def serving(stack, dsn, output, **env):
    port, file = reserve_port(), Path(__file__).parent / f"services/on_{stack}.py"
    env |= {"PORT": str(port), "DATABASE_URL": database_url(dsn)}
    process, url = Process([sys.executable, file], output, env), f"http://127.0.0.1:{port}"
    try:
        wait_until(f"{stack} responds", lambda: not process.running or HTTP.get(url), 120)
        assert process.running, process.stderr
        yield [f"{url}/{style}" for style in STYLES[stack]]
    finally:
        process.kill()


def write_as_agent(user, kind, url, item, body):
    # With the ETag of the other tenant's reader, only the handler's own setting keeps the agent out.
    owner = next(tenant for tenant, items in ITEMS.items() if item in items)
    etag = HTTP.get(url, headers={"Authorization": f"bot@{owner}", "Ringfence-Read": "true"}).headers["etag"]
    headers = {
        "Authorization": user,
        "Ringfence-Grant": grant_for(str(item), mode="o"),
        "Idempotency-Key": body["token"].replace("@", "."),
        "If-Match": f'"{int(etag[1:-1]) - 1}"' if kind == "stale" else etag,
    }

    def send():
        response = HTTP.put(url, headers=headers, json=body)
        return response if response.status_code != 503 or 503 in AGENT_STATUSES[kind] else None

    if (response := wait_until("the guard is not busy", send)).is_success:
        assert wait_until("the guard is not busy", send).headers["ringfence-outcome"] == "replayed"
    return response


def act(user, bases, seed):
    rng, tenant = random.Random(f"{seed} {user}"), user.partition("@")[2]
    statuses, rounds = (AGENT_STATUSES, 2) if user in AGENTS else (PERSON_STATUSES, 8)
    shared, own, unleased = ITEMS[tenant]
    [foreign] = (items[0] for other, items in ITEMS.items() if other != tenant)
    rng.shuffle(kinds := [*statuses] * rounds)

    for number, kind in enumerate(kinds):
        item = {"shared": shared, "foreign": foreign}.get(kind, own if user in AGENTS else shared)
        url, token = f"{rng.choice(bases)}/{item}", f"{user}-{number}"
        also = [unleased] if kind == "too wide" else []
        body = {"token": token, "draft": None if kind == "retried" else token, "also": also}
        if user in AGENTS:
            response = write_as_agent(user, kind, url, item, body)
        else:
            response = HTTP.put(url, headers={"Authorization": user}, json=body)
        assert response.status_code in statuses[kind], (token, kind, url, response.text)
        yield Result(token, item, tenant, response.status_code)


def run_and_check_rows(users, bases, seed, dsn):
    with ThreadPoolExecutor(len(users)) as pool:
        results = list(pool.map(lambda user: list(act(user, bases, seed)), users))

    acknowledged = [each[:3] for own in results for each in own if each.status == 200]
    with psycopg.connect(dsn) as db:
        assert sorted(db.execute("SELECT token, item, tenant FROM edits")) == sorted(acknowledged)
        counts = dict(db.execute("SELECT id, count FROM items WHERE count > 0").fetchall())
        assert counts == Counter(item for _, item, _ in acknowledged)
    return results


@pytest.mark.matrix
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("stack", STYLES)
def test_the_guard_changes_nothing_for_people_and_stores_each_write_once(
    stack, seed, postgres, dsn, owner_dsn, tmp_path
):
    postgres.sql(owner_dsn, SCHEMA)
    with serving(stack, owner_dsn, tmp_path / "plain") as bases:
        plain = run_and_check_rows(PEOPLE, bases, seed, dsn)

    migrate(owner_dsn)
    postgres.sql(owner_dsn, f"{SCHEMA}; {PROTECT}")
    with serving(stack, owner_dsn, tmp_path / "guarded", JWKS=json.dumps(JWKS)) as bases:
        guarded = run_and_check_rows(PEOPLE + AGENTS, bases, seed, dsn)
    assert guarded[: len(PEOPLE)] == plain
