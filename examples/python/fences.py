"""Follows the fences stream, to reject revoked leases and withdrawn approvals before they expire."""

import itertools
import json
import logging
import time
from collections.abc import Iterator, Sequence
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import psycopg
from attempts import Verifier
from problems import Json
from psycopg.types.json import Jsonb

# A node sends a message at least every 15 s.
IDLE_TIMEOUT_S = 40
RETRY_DELAY_S = 0.5


def follow(nodes: Sequence[str], token: str, dsn: str, verifier: Verifier) -> None:
    """Record events until the cluster rejects the token, then exit the process."""
    # Each connection starts with a snapshot, and recording is idempotent, so no position needs to be stored.
    for node in itertools.cycle(nodes):
        try:
            with psycopg.connect(dsn, autocommit=True, prepare_threshold=None) as database:
                for events in _messages(node, token):
                    _record(database, verifier, events)
        except (OSError, HTTPException, psycopg.OperationalError) as error:
            if isinstance(error, HTTPError) and error.code in (401, 403):
                raise SystemExit(f"{node} rejected --token; use a token with the `target` role") from error
            logging.warning("failed to follow the fences stream of %s, retrying: %s", node, error)
        time.sleep(RETRY_DELAY_S)


def _open(node: str, token: str) -> Any:
    url, headers = f"{node.strip().rstrip('/')}/v1/fences", {"Authorization": f"Bearer {token}"}
    try:
        return urlopen(Request(f"{url}?withdrawals=true", headers=headers), timeout=IDLE_TIMEOUT_S)
    except HTTPError as error:
        if error.code != 400:
            raise
        logging.warning("%s does not publish withdrawn approvals; upgrade it from 0.1.0", node)
        return urlopen(Request(url, headers=headers), timeout=IDLE_TIMEOUT_S)


def _messages(node: str, token: str) -> Iterator[list[Json]]:
    with _open(node, token) as stream:
        for line in stream:
            # A line without its terminator was truncated by a lost connection.
            if line.startswith(b"data:") and line.endswith(b"\n"):
                yield json.loads(line.removeprefix(b"data:"))


def _record(database: psycopg.Connection, verifier: Verifier, events: list[Json]) -> None:
    cluster, now_ms = verifier.cluster, time.time_ns() // 1_000_000
    fences = Jsonb([event for event in events if "lease" in event])
    database.execute("SELECT ringfence.withdraw(%s, %s, %s)", [cluster, Jsonb(events), now_ms])
    database.execute("SELECT ringfence.learn(%s, %s, %s, %s)", [cluster, verifier.tenant, fences, now_ms])
