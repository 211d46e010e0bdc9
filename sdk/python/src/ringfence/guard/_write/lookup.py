"""Lookups, with which the worker of a job learns which of its writes the database has."""

import json
from dataclasses import dataclass

from .._common.messages import Response
from .._common.rejection import Json, Rejection, from_verdict
from .._database.database import Database
from .execution import OBSERVE
from .replays import PRIVATE_HEADERS

LOOKUP_HEADER = "ringfence-lookup"
GUARD_HEADER = "ringfence-guard"
OUTCOME_HEADER = "ringfence-outcome"
_MAX_KEYS = 50

# The first half outlasts a restart or a failover, but not a copy by a dump or a template. The second tells a
# physical copy from its original, because no two servers start in the same microsecond.
GUARD_ID = """
    SELECT concat('db.', left(encode(sha256(origin), 'hex'), 16), '.',
        left(encode(sha256(origin || timestamptz_send(pg_postmaster_start_time())), 'hex'), 16))
    FROM (
        SELECT oidsend(oid)
            || coalesce((SELECT timestamptz_send(server_start) FROM ringfence.installation), '')
        FROM pg_database WHERE datname = current_database()) AS own (origin)"""
# A crash must not undo the fence. The row lock forces a flush even if an earlier commit has raised the marks.
_FLUSH = """
    SELECT (SELECT set_config('synchronous_commit', 'on', true) FROM ringfence.installation
        WHERE current_setting('synchronous_commit') = 'off' FOR KEY SHARE)"""
_FIND = r"""
    SELECT jsonb_build_object('fenced', claims @> '{"scopes": [{"m": "x"}]}', 'records', (
        SELECT coalesce(jsonb_object_agg(key, jsonb_build_object(
            'state', ringfence.state_at(operation, now), 'status', status,
            'headers', CASE WHEN is_shown THEN headers END,
            'body', CASE WHEN is_shown THEN replace(encode(body, 'base64'), E'\n', '') END)), '{}')
        FROM ringfence.operations AS operation, LATERAL (
            SELECT responses AND now < ended_unix_ms + retention_ms AND (account <> caller) IS NOT TRUE
                AND jsonb_path_query_array(claims, '$.scopes[*].s')
                    ?| (ringfence.covering(resource) || resource) AS is_shown) AS checked
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key = ANY (ARRAY(SELECT jsonb_array_elements_text(keys)))))::text
    FROM ringfence.expand_grant(CAST(%s AS jsonb)) AS claims, CAST(%s AS jsonb) AS keys,
        CAST(%s AS text) AS caller,
        CAST(%s AS boolean) AS responses, CAST(%s AS bigint) AS retention_ms, ringfence.now_of('{}') AS now"""


@dataclass(frozen=True)
class Lookup:
    method: str
    keys: list[str]
    responses: bool

    @classmethod
    def parse(cls, header: str) -> "Lookup":
        try:
            sent = json.loads(header)
        except (ValueError, RecursionError):
            sent = None

        match sent:
            case {"method": str(method), "keys": list(keys)} if len(keys) <= _MAX_KEYS:
                responses = sent.get("responses", False)
                if isinstance(responses, bool) and all(isinstance(key, str) for key in keys):
                    # PostgreSQL rejects some characters, which no idempotency key has.
                    return cls(method, [key for key in keys if key.isprintable()], responses)
        detail = f"`Ringfence-Lookup` must be JSON with a `method` and at most {_MAX_KEYS} `keys`"
        raise Rejection("invalid_precondition", detail)

    async def run(self, db: Database, grant: Json, account: str | None, settings: Json) -> Response:
        """Return the response, which may be sent only after the commit.

        Another account still gets each state and status. A worker that takes over a job may have no
        credentials yet, and would repeat a write whose record is hidden.
        """
        if await db.value("SELECT ringfence.now_of('{}')") >= grant["exp"] * 1000 + settings["leeway_ms"]:
            raise from_verdict({"error": "grant_expired", "lease": grant["lease"]})

        # This waits for an earlier holder's open write, whose record only a later statement can see.
        await db.value(OBSERVE, grant)
        await db.value(_FLUSH)
        parameters = (grant, self.keys, account, self.responses, settings["retention_ms"])
        found = json.loads(await db.value(_FIND, *parameters))

        for record in found["records"].values():
            if record["headers"]:
                record["headers"] = [pair for pair in record["headers"] if pair[0] not in PRIVATE_HEADERS]
        response = Response.json(found)
        response.headers |= {"cache-control": "no-store", OUTCOME_HEADER: "lookup"}
        response.headers[GUARD_HEADER] = await db.value(GUARD_ID)
        return response
