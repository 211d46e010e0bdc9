"""Plays episodes in one database. One thread runs all actors, so one that would wait for a lock is `busy`."""

import itertools
import os
import signal
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from guard.sql.grants import Grant
from guard.sql.support import Json, value
from harness import Postgres, wait_until

from ..calls import Write, call
from ..inventory import approved
from ..shop import direct_read, position
from ..support import observe, version
from .catalog import (
    BULK,
    DISTURBANCES,
    DURING_WRITE,
    EDIT,
    EDIT_NEXT,
    EFFECT,
    GRANTS,
    HANDLERS,
    HEADERS,
    LATER_PARTITIONS,
    LEASES,
    POLICIES,
    PREFIXES,
    PROTECT,
    ROUTES,
    SPANS,
)
from .episodes import Episode
from .shortcuts import watch
from .writes import Request, failure_of

OPTIONS = "-c lock_timeout=10 -c idle_in_transaction_session_timeout=15min"
AGENT, RIVAL = f"writer={1:032x}", f"writer={2:032x}"
# A grant from this time has been renewed after every restart.
RENEWED_UNIX_S = 2**35

DIRECT_READ = "SELECT direct_header, families FROM ringfence.begin_read(%s, is_direct => true)"
OWN_ROWS = " UNION ALL ".join(
    f"SELECT '{table} ' || stored::text FROM {table} AS stored WHERE id BETWEEN {{row}} AND {{new}}"
    for table in (*PREFIXES, "parts", "offers", "logs", "sessions")
)
ROWS = f"""SELECT ARRAY({OWN_ROWS} UNION ALL SELECT concat_ws(' ', 'many', sum(price), sum(quantity))
    FROM {{table}} WHERE {BULK} ORDER BY 1)"""
RECORDS = """SELECT coalesce(jsonb_agg(record ORDER BY key), '[]') FROM (
    SELECT key, fingerprint, resource, action, business_key, state, outcome, run, lease, fence, begun,
        approval, reference, status, headers, body, without_answer, changed_to, changed_fields, account,
        deadline_unix_ms IS NOT NULL AS has_deadline, ended_unix_ms IS NOT NULL AS has_ended
    FROM ringfence.operations WHERE (cluster, tenant, principal) = ('cluster', 'default', 'planner')
        AND key > '{row}-' AND key < '{row}.') AS record"""
VERSIONS = """SELECT ARRAY(SELECT version FROM generate_series({row}, {new}) AS id,
    ringfence.begin_read('{prefix}/' || id, needs_position => false) ORDER BY id)"""
RECEIPTS = """WITH taken AS (DELETE FROM ringfence.outbox RETURNING *)
    SELECT coalesce(jsonb_agg(body::jsonb ORDER BY number), '[]') FROM taken"""
MARKS = """SELECT ARRAY(SELECT (scope, exclusive, shared, optimistic, is_announced)::text FROM ringfence.marks
    WHERE greatest(exclusive, shared, optimistic) >= {fence} ORDER BY 1)"""
NEW_PARTITION = """CREATE TABLE events_{row} PARTITION OF events FOR VALUES FROM ({row}) TO ({new} + 1);
    INSERT INTO events VALUES ({row}), ({next}); SELECT ringfence.notice_layouts()"""
# Such a transaction never compacts, so the records remain for the agent's write.
UNCOMPACTED_EDIT = f"BEGIN ISOLATION LEVEL SERIALIZABLE; {EDIT}; COMMIT"


class Stage:
    """The connections and the cluster's state, which outlast an episode."""

    def __init__(self, server: Postgres, dsn: str, shortcuts: set[str]) -> None:
        self.server, self.dsn, self.shortcuts = server, dsn, shortcuts
        self.incarnation = "first"
        self.connect()

    def connect(self) -> None:
        self.agent, self.other = (
            psycopg.connect(self.dsn, autocommit=True, options=OPTIONS, prepare_threshold=None)
            for _ in range(2)
        )
        for database in (self.agent, self.other):
            watch(database, self.shortcuts)

    def close(self) -> None:
        self.agent.close()
        self.other.close()


class Player:
    """Plays one episode. Its `trace` has everything that must not depend on the schema."""

    def __init__(self, stage: Stage, number: int, episode: Episode) -> None:
        self.stage, self.episode, self.disturbance = stage, episode, DISTURBANCES[episode.disturbance]
        self.values = itertools.count(1000 * number)
        row = 10 * number + 1 + LATER_PARTITIONS * (episode.past == "new partition")
        self.names: Json = {"table": episode.table, "prefix": PREFIXES[episode.table]}
        self.names |= {"row": row, "next": row + 1, "new": row + 2, "protect": PROTECT[episode.table]}
        self.names |= {"subject": self.names[episode.subject], "fence": 10 * number}
        self.resource = self.fill("{prefix}/{subject}")

        scopes = {self.fill(scope): mode for scope, mode in LEASES[episode.lease].items()}
        issued_unix_s = RENEWED_UNIX_S * episode.is_renewed
        self.grant = Grant("cluster", 10 * number, scopes, stage.incarnation, issued_unix_s=issued_unix_s)

        self.keys, self.reached = itertools.count(), set[str]()
        self.trace: Json = {"writes": []}
        self.seen: Json = {}

    def fill(self, template: str) -> str:
        return template.format(value=next(self.values), **self.names)

    def play(self) -> Json:
        self.prepare()
        self.trace["first_version"] = version(self.stage.agent, self.fill("{prefix}/{row}"))

        self.reach("before the read")
        self.seen = self.trace["read"] = self.read(self.stage.agent)
        # Every later position then differs from this one, also if nothing else takes a transaction ID.
        self.stage.agent.execute("SELECT txid_current()")
        self.reach("after the read")

        attempt = self.attempt(self.seen)
        # A person can act while the approver decides, but does not disturb the dry run.
        if self.episode.expects_approval:
            attempt = self.approve(attempt)
        self.reach("before the admission")
        if self.episode.reads_again:
            self.seen = self.read(self.stage.agent) | {"general": self.seen["general"]}
            attempt |= self.attempt(self.seen) | {"key": attempt["key"]}
        last = self.send(attempt, is_disturbed=True)

        for moment in (*DURING_WRITE, "after the write"):
            self.reach(moment)
        self.follow_up(attempt, last)
        return self.conclude()

    def prepare(self) -> None:
        stage, past = self.stage, self.episode.past
        if past == "save":
            self.save(stage.agent, self.attempt(self.read(stage.agent), is_plain=True))
        elif past != "nothing":
            script = {"edit": [EDIT], "many edits": [UNCOMPACTED_EDIT] * 20, "new partition": [NEW_PARTITION]}
            stage.other.execute(";".join(map(self.fill, script[past])))

        if self.episode.known == "announced":
            self.store_event(self.grant.claims)
        elif self.episode.known == "presented":
            call(stage.other, "observe_grant", claims=self.claims())

    def read(self, database: psycopg.Connection) -> Json:
        seen: Json = {"general": position(database), "direct": "", "next": "", "version": None}
        try:
            [(direct, families)] = database.execute(DIRECT_READ, [self.resource])
            seen |= {"direct": direct, "families": families}
            seen["version"] = direct.partition(";")[2].partition("=")[0]
            if "{next}" in HEADERS.get(self.episode.read, ""):
                seen["next"] = direct_read(database, self.fill("{prefix}/{next}"))
        except psycopg.DatabaseError as error:
            seen["failure"] = failure_of(error)
        return seen

    def header(self, kind: str, seen: Json, writer: str) -> str:
        general = seen["general"]
        # The twelfth digit is the first of the database's ID.
        foreign = f"{general[:11]}{int(general[11], 16) ^ 1:x}{general[12:]}"
        items = HEADERS[kind].format(resource=self.resource, writer=writer, foreign=foreign, **seen)
        return ",".join(filter(None, items.split(",")))

    def claims(self) -> Json:
        claims, policy = self.grant.claims | GRANTS[self.episode.grant], self.episode.policy
        members = claims.pop("entry", {})
        claims["scopes"] = [entry | members for entry in claims["scopes"]]
        if policy:
            claims["scopes"] = [entry | {"apr": ["*"]} for entry in claims["scopes"]]
        if policy and POLICIES[policy]:
            rules = [rule | {"s": self.fill("{prefix}/**")} for rule in POLICIES[policy]]
            claims |= {"rules": rules, "denials": True, "judges_rows": True}
        return claims

    def attempt(self, seen: Json, writer: str = AGENT, is_plain: bool = False) -> Json:
        """With `is_plain`, the episode's route and rules do not apply, and the read is a direct one."""
        versions = [seen["version"]] if seen["version"] else []
        reads: dict[str, Json] = {kind: {"positions": self.header(kind, seen, writer)} for kind in HEADERS}
        reads |= {
            "If-Match": {"positions": "", "expected_versions": versions},
            "If-None-Match": {"positions": "", "expected_versions": []},
            "both": reads["direct"] | {"expected_versions": versions},
            "version only": {"check_positions": None, "expected_versions": versions},
            "nothing": {"positions": ""},
        }

        attempt = self.grant.attempt(key=self.fill(f"{{row}}-{next(self.keys):02}"), resource=self.resource)
        attempt |= dict.fromkeys(("compare", "check_tables", "check_positions", "check_statements"), True)
        if is_plain:
            return attempt | reads["direct"]
        attempt |= reads[self.episode.read] | {"grant": self.claims()}
        for name, member in ROUTES[self.episode.route].items():
            attempt[name] = self.fill(member) if isinstance(member, str) else member
        return {name: member for name, member in attempt.items() if member is not None}

    def approve(self, attempt: Json) -> Json:
        held = self.send(attempt, is_disturbed=False)
        if held["outcome"] != "approval_required":
            return attempt

        statement = {"operation": attempt["key"], "approval": self.fill("apr_{row}"), "iss": "cluster"}
        statement |= {name: attempt[name] for name in ("further_actions",) if name in attempt}
        if attempt.get("positions"):
            statement["read_positions"] = attempt["positions"]
        elif attempt.get("expected_versions"):
            statement["expected_version"] = attempt["expected_versions"][0]
        return approved(attempt, held["failure"], **statement)

    def send(self, attempt: Json, is_disturbed: bool) -> Json:
        agent, episode = self.stage.agent, self.episode
        if episode.past == "many edits" and self.stage.other.info.transaction_status == 0:
            # Only one transaction in 16 compacts, and the next is one of those.
            while not value(agent, "SELECT hashint8(txid_current() + 1) & 15 = 0"):
                pass

        # An approved write must repeat the values of its dry run.
        steps = [step.format(value=50 + n, **self.names) for n, step in enumerate(HANDLERS[episode.handler])]
        request = Request(Write(agent, attempt), steps, episode.checks_early)
        request.nested = (self.fill(EDIT_NEXT), self.fill("{prefix}/{next}"))
        if is_disturbed:
            request.reach = self.reach
        return self.record("handler", request)

    def save(self, database: psycopg.Connection, attempt: Json) -> Json:
        return self.record("save", Request(Write(database, attempt), [self.fill(EDIT)]))

    def record(self, kind: str, request: Request) -> Json:
        result = request.send() | {"kind": kind}
        self.trace["writes"].append(result)
        return result

    def follow_up(self, attempt: Json, last: Json) -> None:
        agent, sequel = self.stage.agent, self.episode.sequel
        if sequel == "retry":
            self.send(attempt, is_disturbed=False)
        elif sequel == "other command":
            self.send(attempt | {"fingerprint": "other"}, is_disturbed=False)
        elif sequel == "late rival":
            self.save(self.stage.other, self.as_rival(self.seen))
        elif sequel == "new read":
            self.save(agent, self.attempt(self.read(agent), is_plain=True))
        elif sequel == "next save":
            returned = last.get("result", {}).get("version") if last["outcome"] == "permitted" else None
            following = self.attempt(self.seen | {"version": str(returned or self.seen["version"] or "")})
            if "position" in last.get("verdict", {}) and following.get("positions"):
                following["positions"] = last["verdict"]["position"]
            self.save(agent, following)

    def conclude(self) -> Json:
        other = self.stage.other
        if self.disturbance.repair:
            other.execute(self.fill(self.disturbance.repair) + "; SELECT ringfence.notice_layouts()")
        queries = {
            "rows": ROWS,
            "records": RECORDS,
            "versions": VERSIONS,
            "receipts": RECEIPTS,
            "marks": MARKS,
        }
        return self.trace | {name: value(other, self.fill(query)) for name, query in queries.items()}

    def reach(self, moment: str) -> None:
        if moment in self.reached:
            return
        self.reached.add(moment)

        start, end = SPANS.get(self.episode.moment, (self.episode.moment,) * 2)
        if moment == start:
            self.trace["disturbance"] = self.disturb()
        if moment == end and self.disturbance.sql:
            self.stage.other.execute("COMMIT")

    def disturb(self) -> Any:
        try:
            if self.disturbance.sql:
                self.stage.other.execute("BEGIN; " + self.fill(self.disturbance.sql))
            else:
                getattr(self, self.disturbance.action)()
        except psycopg.DatabaseError as error:
            return failure_of(error)
        return "made"

    def as_rival(self, seen: Json) -> Json:
        """Another conversation under the same lease, so that the fence does not decide."""
        attempt = self.attempt(seen, RIVAL, is_plain=True)
        return attempt | {"grant": attempt["grant"] | {"sub": "rival"}}

    def write_as_rival(self) -> None:
        self.save(self.stage.other, self.as_rival(self.read(self.stage.other)))

    def claim_as_rival(self) -> None:
        attempt = self.as_rival(self.read(self.stage.other)) | EFFECT
        claim = Write(self.stage.other, attempt)
        claim.begin()
        self.trace["claim"] = claim.verdict

    def save_ten_times(self) -> None:
        for _ in range(10):
            self.save(self.stage.agent, self.attempt(self.seen, is_plain=True))
        self.stage.other.execute(DISTURBANCES["maintenance"].sql)

    def newer(self, scope: str) -> Grant:
        return replace(self.grant, fence=self.grant.fence + 5, scopes={self.fill(scope): "x"})

    def present_newer_lease(self) -> None:
        observe(self.stage.other, self.newer("{prefix}/{subject}"))

    def present_neighbour(self) -> None:
        observe(self.stage.other, self.newer("{prefix}/{next}"))

    def store_event(self, event: Json) -> None:
        self.stage.other.execute("SELECT ringfence.store_events('cluster', 'default', %s)", [Jsonb([event])])

    def revoke_lease(self) -> None:
        self.store_event(self.grant.claims | {"ended": "revoked", "end_fence": self.grant.fence + 1})

    def adopt_cluster(self) -> None:
        observe(self.stage.other, replace(self.grant, cluster="earlier"))
        self.stage.other.execute("SELECT ringfence.decide_cluster('cluster', 'default', 'earlier', 'adopt')")

    def restore_cluster(self) -> None:
        self.stage.incarnation = self.fill("after {row}")
        observe(self.stage.other, replace(self.newer("ops/restore"), incarnation=self.stage.incarnation))

    def withdraw_approval(self) -> None:
        self.store_event({"withdrawn": self.fill("apr_{row}"), "until_unix_ms": 2**50})

    def reseed(self) -> None:
        value(self.stage.other, "SELECT ringfence.reseed(%s)", self.newer("ops/restore").claims)

    def restart(self) -> None:
        self.stage.close()
        self.stage.server.restart()
        self.stage.connect()

    def crash(self) -> None:
        """The recovery empties the unlogged tables, but leaves the server's start time as it was."""
        stage = self.stage
        os.kill(stage.agent.info.backend_pid, signal.SIGKILL)
        wait_until("the server ends its other sessions", lambda: fails(lambda: stage.other.execute("SELECT")))
        stage.close()
        wait_until("the server has recovered", lambda: not fails(stage.connect))


def fails(action: Callable[[], object]) -> bool:
    try:
        action()
    except psycopg.OperationalError:
        return True
    return False
