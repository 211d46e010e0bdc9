"""The guard of one service: its settings, its lifecycle and the entry points for writes."""

import asyncio
import functools
import inspect
import json
import secrets
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta
from typing import Any

import psycopg
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from .. import Client
from .._common import fork
from .._common.log import guard_log as log
from .._common.time import Duration, seconds
from ..errors import ConfigurationError, InvalidRequest, Unavailable
from ..names import is_resource_id
from ._cluster.activity import Activity
from ._cluster.background import Background
from ._cluster.keys import APPROVAL, GRANT, Keys
from ._cluster.link import LinkPool, Realm
from ._cluster.revocations import Revocations
from ._cluster.starter import Starter
from ._common.messages import Request, Response, problem_response
from ._common.overrides import overridden
from ._common.rejection import Json, Rejection
from ._database import migrations
from ._database.caught_errors import is_in_write
from ._database.connection import Source, require_source, transact
from ._database.coroutines import run_blocking
from ._database.database import Database
from ._database.drivers import adapt, explain_misuse, transient_rejection
from ._database.request_state import tracking_request
from ._database.setup import DatabaseCheck
from ._protection.positions import begin_read, unavailable
from ._route.claim import UnknownEffect
from ._route.route import Route
from ._route.unguarded import UnguardedRoutes
from ._write import recovery
from ._write.attempt import Attempt
from ._write.effects import EffectExecution
from ._write.execution import Execution, Services
from ._write.lookup import GUARD_HEADER, Lookup, guard_id
from ._write.recent import RecentWrites
from ._write.recovery import Reseeded
from ._write.repeated_commits import RepeatedCommits
from ._write.write import Write

_CLUSTER_TIMEOUT_S = 5
_MAX_OBSERVED_LEASES = 1024


class Guard:
    """Guards one tenant's writes to one database. Threads and tasks can share it.

    Handlers can use psycopg 3, the Django ORM, SQLAlchemy 2, SQLModel or Flask-SQLAlchemy. With FastAPI and
    Starlette, SQLAlchemy can also use asyncpg. With psycopg 3 and libpq 14 or later, the guard adds two round
    trips to the handler's own statements. It needs more with asyncpg, and for a handler in autocommit mode,
    as in Django. Its own statements bypass the ORM's query log, and it logs to `ringfence.guard`.

    The guard calls `agent` after middleware, Flask's hooks, FastAPI's dependencies and Django REST
    framework's authentication, but before a view's decorators. It tags an agent's statements in psycopg 3,
    asyncpg and any SQLAlchemy engine for PostgreSQL, so that they cannot change a protected row outside a
    guarded write.

    It cannot tag a statement of another driver or process, one sent through psycopg's `pgconn`, or one in a
    thread or a queue that lacks the request's context variables. With psycopg2, it tags only what SQLAlchemy
    executes, and not a raw connection's statement or the `FETCH` of a streamed result. It also misses an
    agent that authenticates only inside a WebSocket or a Socket.IO event, because `agent` gets the request
    that opens the connection.

    A guarded view can call another of the same guard. Both are one write, with the outer route's command and
    response. In FastAPI, a route in `unguarded` can write unchecked through such a call.

    If it detects a transaction pooler, the guard turns prepared statements off on the psycopg connections
    that it writes through.

    Args:
        database: A connection string, or a function that opens a psycopg connection, for background work.
            It must be the database that the handlers write to.
        client: The cluster. Default: from the environment. It needs a `target` token, with which the
            guard follows revocations and withdrawals, and delivers receipts.
        tenant: The tenant whose grants are accepted. The token must belong to it.
        cluster_id: The cluster to trust. Default: the one that first supplies keys.
        jwks: Fixed keys. The guard then needs no token, but without one it sees no revocations.
        migrate: Whether `start` installs and upgrades the schema, or only checks it.
        receipts: Whether to record receipts if there is a token.
        receipt_key: Has no effect. The journal knows the sender of a receipt by its token.
        leeway: How long after its expiry a grant is accepted.
        retention: How long responses are replayed.
        key_refresh: The interval between fetches of the keys, which drop removed ones.
        agent: Shares the `protected` routes with people. It takes the framework's authenticated request, and
            returns the name of the calling agent's account, or `None` for a person. In FastAPI, it can be a
            dependency. The service then starts without the cluster, and agents get 503 until it is reached.
        unguarded: The routes through which agents may write without the guard, such as `"POST /login"`. Any
            other undeclared write route refuses them, and their statements cannot change a protected row.
        on_rollback: A plain function to call after the guard has rolled back a handler's work, as for an
            error, a late rejection or a preview. It takes the framework's request, and runs in the handler's
            context, so it can drop the events that the handler has queued in memory.
    """

    def __init__(
        self,
        database: Source,
        client: Client | None = None,
        *,
        tenant: str = "default",
        cluster_id: str | None = None,
        jwks: Json | None = None,
        migrate: bool = True,
        receipts: bool = True,
        receipt_key: Ed25519PrivateKey | None = None,
        leeway: Duration = 5,
        retention: Duration = timedelta(days=1),
        key_refresh: Duration = 300,
        agent: Callable[..., Any] | None = None,
        unguarded: Sequence[str] = (),
        on_rollback: Callable[[Any], object] | None = None,
    ) -> None:
        require_source(database)
        if agent is not None and not callable(agent):
            raise ConfigurationError("`agent` is not callable; pass a function that takes the request")
        if on_rollback is not None and (
            not callable(on_rollback) or inspect.iscoroutinefunction(on_rollback)
        ):
            raise ConfigurationError(
                "`on_rollback` is not a plain function; pass a `def` that takes the request"
            )
        self._agent = agent
        self._unguarded = UnguardedRoutes(unguarded)
        self._starter = Starter(self._start)
        self._readers = LinkPool(database)
        self._repeated_commits = RepeatedCommits(database)
        self._id = secrets.token_hex(16)
        self._database = database
        self._client = client
        self._owns_client = client is None and jwks is None
        self._jwks = jwks
        self._keys = Keys(self._fetch_keys, tenant, cluster_id)
        self._migrate = migrate
        self._retention_ms = _milliseconds("retention", retention, 1)
        settings = {"leeway_ms": _milliseconds("leeway", leeway, 0), "retention_ms": self._retention_ms}
        self._database_check = DatabaseCheck(database)
        self._services = Services(
            database,
            settings,
            receipts,
            RecentWrites(),
            self._database_check,
            on_rollback,
        )
        self._checked_routes: set[tuple[str, str]] = set()
        self._incarnations: set[str] = set()
        self._key_refresh_s = _milliseconds("key_refresh", key_refresh, 1) / 1000
        self._observe_once = functools.lru_cache(_MAX_OBSERVED_LEASES)(self._observe)
        self._background: Background | None = None
        self._lock = threading.Lock()
        fork.register(self)

    def start(self) -> None:
        """Migrate, fetch the keys and fences, and start the threads. Otherwise the first write does this."""
        if not self._agent:
            return self._start()
        # A wrong schema stops the service, but an unreachable cluster must not.
        self._prepare_schema()
        self._starter.begin_at_startup()

    def _start_early(self) -> None:
        # Without `agent`, the first write waits for the whole start.
        if self._agent and not self._background:
            self._starter.begin()

    def _prepare_schema(self) -> None:
        (migrations.migrate if self._migrate else migrations.require_migrated)(self._database)

    def _start(self) -> None:
        with self._lock:
            if self._background:
                return
            if self._owns_client and not self._client:
                self._client = Client(role="target", timeout=_CLUSTER_TIMEOUT_S)
            if self._jwks is None and not (self._client and self._client.has_token):
                raise ConfigurationError(
                    "the guard has no `target` token, so a revoked lease could still write; "
                    "set RINGFENCE_DIR or RINGFENCE_TOKEN, or pass fixed keys as `jwks`"
                )
            self._prepare_schema()
            self._database_check.identify()
            self._read_id()
            self._services.activity.note_request()
            self._keys.refresh()
            realm = (str(self._keys.cluster), self._keys.tenant)
            transact(self._database, lambda db: recovery.warn_of_other_clusters(db, realm))
            background = Background(self._database, self._keys, self._services.activity)
            if self._client and self._client.has_token:
                background.follow(self._client, self._services.revocations)
                if self._services.has_receipts:
                    background.deliver_receipts(self._client)
            else:
                self._services.has_receipts = False
            background.maintain(self._key_refresh_s, self._retention_ms)
            self._background = background

    def _read_id(self) -> None:
        try:
            self._id = transact(self._database, guard_id) or self._id
        except Exception as error:
            # Writes work with a random ID too, as for a role that cannot answer lookups.
            log.debug("failed to read the database's ID: %s", error)

    def close(self) -> None:
        """Stop the threads. Undelivered receipts stay in the database for the next start."""
        self._starter.stop()
        self._readers.close()
        with self._lock:
            if self._background:
                self._background.stop()
                self._background = None
            self._observe_once.cache_clear()
            if self._owns_client and self._client:
                self._client.close()
                self._client = None

    @contextmanager
    def _trusting_only(self, jwks: Json) -> Iterator[None]:
        """Replace the cluster with the key of a test."""
        keys = Keys(lambda: jwks, self._keys.tenant, None)
        self.close()
        with (
            overridden(self, _keys=keys, _jwks=jwks, _client=None, _owns_client=False, _incarnations=set()),
            overridden(self._services, has_receipts=False),
        ):
            try:
                self._start()
                yield
            finally:
                self.close()

    def __enter__(self) -> "Guard":
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @asynccontextmanager
    async def lifespan(self, app: object = None) -> AsyncIterator[None]:
        """Start and close the guard without blocking the event loop."""
        try:
            await asyncio.to_thread(self.start)
            yield
        finally:
            await asyncio.to_thread(self.close)

    @property
    def stream_age(self) -> float | None:
        """Seconds since the fences stream was last recorded, normally under 15. `None` if not followed."""
        last = self._background.last_message_at if self._background else None
        return None if last is None else time.monotonic() - last

    def describe(self, route: Route) -> Json:
        """Return the route's `x-ringfence` object, without `read`, which depends on the other routes."""
        optional = {
            "summary": route.summary,
            "further_actions": sorted(route.further_actions),
            "covers": sorted(route.covers),
        }
        return {
            "resource": route.resource,
            "action": route.action,
            "versioned": route.versioned,
            "creates": route.creates,
            "conflicts": route.conflicts,
            "retry": {"with": "the same Idempotency-Key", "for_ms": self._retention_ms},
            "command_headers": [name.lower() for name in route.command_headers],
            **{name: value for name, value in optional.items() if value},
        }

    def check(self, db: Any) -> None:
        """Raise `ConfigurationError` unless handlers can write through the connection or session `db`.

        It must use a supported driver, `READ COMMITTED` and the guard's database. The adapters call this when
        the service starts, and the first write to each route repeats it. It does not need the cluster.
        """
        run_blocking(self._check(adapt(db, is_async=False)))

    async def check_async(self, db: Any) -> None:
        """Like `check`, for an async connection or session."""
        await self._check(adapt(db, is_async=True))

    def read_position(self) -> str:
        """Return the value of `Ringfence-Read-Position` for a read that has not loaded any row yet. Blocks.

        The adapters do this for you. For a direct read, put the resource and `=` before the value.

        Raises:
            Rejection: `busy` if the primary database cannot be reached. Do not serve the read.
        """
        self._services.uses_positions = True
        try:
            return str(begin_read(self._read)["read_position"])
        except ConfigurationError:
            raise
        except Exception as error:
            raise unavailable(error) from error

    def _read(self, query: str, *parameters: object) -> Any:
        """Return the value of a query for a read. Blocks."""
        self._services.activity.note_request()
        try:
            return self._readers.rows(query, *parameters)[0][0]
        except (psycopg.errors.InvalidSchemaName, psycopg.errors.UndefinedFunction):
            # The first write would start the guard, but it needs a read first.
            self._prepare_schema()
            return self._readers.rows(query, *parameters)[0][0]

    def observe(self, grant: str) -> None:
        """Record a grant that came with a read, so that older holders are rejected from now on. Blocks."""
        self._observe_once(_lease_claims(self._claims(grant)))

    def reseed(self, grant: str, scopes: Sequence[str] = ("**",)) -> Reseeded:
        """Reject all earlier grants and skip lost versions. Call this after a restore, before serving writes.

        Args:
            grant: The grant of a lease on any scope, acquired after the restore.
            scopes: The scopes to protect. If they cover no written resource, all scopes are protected.

        Raises:
            ConfigurationError: The service's tables were restored without the guard's.
        """
        names = [] if isinstance(scopes, str) else list(scopes)
        if not names or not all(name == "**" or is_resource_id(name.removesuffix("/**")) for name in names):
            raise InvalidRequest(
                f'invalid scopes {scopes!r}; omit them, or pass a list such as ["release/**"]'
            )
        claims = self._claims(grant)
        report = transact(self._database, lambda db: recovery.reseed(db, claims, names))
        recovery.log_reseed(report, names)
        self._observe_once.cache_clear()
        if self._background and self._client:
            # The restore has also lost revocations and withdrawn approvals.
            self._background.record_snapshot(self._client)
        return report

    def adopt(self, cluster: str) -> None:
        """Honour the records of a cluster that this one replaces, so that their keys are replayed. Blocks."""
        realm = self._realm()
        transact(self._database, lambda db: recovery.decide_cluster(db, realm, cluster, "adopt"))

    def discard(self, cluster: str) -> None:
        """Ignore another cluster's records, without deleting them. Their keys can run again. Blocks."""
        realm = self._realm()
        transact(self._database, lambda db: recovery.decide_cluster(db, realm, cluster, "discard"))

    def unknown(self, limit: int = 100) -> list[UnknownEffect]:
        """List up to `limit` external effects whose outcome is unknown, earliest deadline first. Blocks."""
        if limit < 1:
            raise InvalidRequest(f"`limit` is {limit}; use at least 1")
        realm = self._realm()
        return self._services.transact(lambda db: recovery.unknown(db, realm, limit))

    def resolve(self, effect: UnknownEffect, response: Response | None, *, evidence: str) -> None:
        """Record the outcome of an unknown effect, which unblocks its resource. Blocks.

        Args:
            effect: An item from `unknown`.
            response: The response for retries: below 400 if the effect happened, and otherwise a permanent
                refusal. `None` declares that it did not happen, and frees the idempotency key.
            evidence: How the outcome was determined, for the receipt.

        Raises:
            Rejection: `not_found` or `invalid_transition` if the operation has changed since it was listed,
                or `operation_in_progress` for `None` before the claim's deadline.
        """
        if not evidence.strip():
            raise InvalidRequest("`evidence` is empty; describe how the outcome was determined")
        if not isinstance(response, Response | None):
            raise InvalidRequest(
                f"`response` is {response!r}; pass `Response.json(…)`, or `None` for no effect"
            )
        realm, receipts = self._realm(), self._services.has_receipts
        self._services.transact(lambda db: recovery.resolve(db, realm, receipts, effect, response, evidence))
        self._services.activity.note_receipt()

    def execute(
        self, db: Any, route: Route, request: Request, handler: Callable[[Write], Any], *, commit: bool = True
    ) -> Response:
        """Check a request, run `handler` in a transaction on `db`, and commit.

        `db` is a psycopg connection, or a SQLAlchemy session or connection. The handler returns a `Response`,
        JSON or `(JSON, status)`. Rejections are returned as responses, and other exceptions propagate after
        the rollback. Uncommitted work on `db` commits with a successful write, and is otherwise rolled back.

        With `commit=False`, `db` must be in a transaction, which you commit before sending the response.

        This cannot see whether another route has the same action. So a request for approval always names the
        route, and an approval that names none is accepted too.
        """
        return run_blocking(self._execute(adapt(db, is_async=False), route, request, handler, commit))

    async def execute_async(
        self,
        db: Any,
        route: Route,
        request: Request,
        handler: Callable[[Write], Awaitable[Any]],
        *,
        commit: bool = True,
    ) -> Response:
        """Like `execute`, for an async connection or session. Cancellation before the commit rolls back."""
        return await self._execute(adapt(db, is_async=True), route, request, handler, commit)

    async def _execute(
        self, db: Database, route: Route, request: Request, handler: Callable[[Write], Any], commit: bool
    ) -> Response:
        if not commit and not db.in_transaction():
            raise ConfigurationError("`commit=False` needs an open transaction; begin one first")
        if commit:
            db.require_commit()
        try:
            async with _holding_session(db, commit):
                attempt = await self._verify(db, route, request)
                await self._prepare(db, attempt, commit)
                kind = EffectExecution if route.effect else Execution
                response = await kind(self._services, db, attempt, handler, commit).run()
        except Rejection as rejection:
            if rejection.code in ("stale_version", "stale_fence"):
                rejection.problem["resolver"] = route.conflicts
            response = problem_response(rejection)
        except Exception as error:
            explain_misuse(error)
            if not (transient := transient_rejection(error)):
                raise
            # An ORM's wrapper would log the statement's parameters.
            log.warning("a write to %s failed: %s", route.resource, error.__cause__ or error)
            response = problem_response(transient)
        response.headers["ringfence-retry"] = f"same-key; for_ms={self._retention_ms}"
        return response

    async def _prepare(self, db: Database, attempt: Attempt, commit: bool) -> None:
        route = attempt.route
        self._services.activity.note_request()
        if (background := self._background) and background.needs_check:
            await db.blocking(background.check_database)
        if (route.resource, route.action) not in self._checked_routes:
            await self._database_check.run(db)
            self._checked_routes.add((route.resource, route.action))
        db.is_pooled = self._database_check.found_pooler
        if not attempt.preview:
            await self._observe_ahead(db, attempt.grant, commit)

    async def _observe_ahead(self, db: Database, grant: Json, commit: bool) -> None:
        """Commit a grant's high-water marks before its write if necessary."""
        # A new incarnation locks every scope until it commits. A pooler may have no second connection.
        is_new = grant["inc"] not in self._incarnations and not (db.is_pooled and db.in_transaction())
        # The application may roll back its own transaction, and the fences must survive that.
        if is_new or not commit:
            await db.blocking(lambda: self._observe_once(_lease_claims(grant)))
            self._incarnations.add(grant["inc"])

    async def _verify(self, db: Database, route: Route, request: Request) -> Attempt:
        # A retry would not help an agent without a grant, so it gets 428 also while the cluster is down.
        if not self._background and (not self._agent or "ringfence-grant" in request.headers):
            await db.blocking(self._start_for_request)
        tokens = ((GRANT, "ringfence-grant"), (APPROVAL, "ringfence-approval"))
        if any(self._keys.lacks_key(kind, request.headers.get(header)) for kind, header in tokens):
            await db.blocking(self._keys.refetch)
        known_headers = self._services.read_headers.setdefault((route.resource, route.action), set())
        return Attempt(self._keys, route, request, known_headers, needs_account=bool(self._agent))

    def _start_for_request(self) -> None:
        if self._agent and not self._background:
            self._starter.begin_for_request()
            if not self._background:
                raise _not_started()
        try:
            self._start()
        except Unavailable as error:
            log.warning("failed to start the guard: %s", error)
            raise _not_started() from error

    def _look_up(self, lookup: Lookup, grant: str | None, account: str | None) -> Response:
        """Answer a lookup for one of this guard's routes, or raise `Rejection`. Blocks."""
        if grant is None:
            raise Rejection("precondition_required", "a lookup needs `Ringfence-Grant`")
        try:
            self._start_for_request()
            claims = self._claims(grant)
            response = self._services.transact(
                lambda db: lookup.run(db, claims, account, self._services.settings)
            )
        except Exception as error:
            if not transient_rejection(error):
                raise
            log.warning("failed to look up the writes of a job: %s", error)
            raise Rejection("busy", "the database is busy or unavailable; retry the lookup") from error
        # Another server or a copy may have taken the database's place since the start.
        self._id = response.headers[GUARD_HEADER]
        return response

    async def _check(self, db: Database) -> None:
        db.require_commit()
        with db.holding_hooks(commits=True):
            await self._database_check.run(db)

    def _claims(self, grant: str) -> Json:
        self._start()
        if self._keys.lacks_key(GRANT, grant):
            self._keys.refetch()
        return self._keys.verify(GRANT, grant)

    def _realm(self) -> Realm:
        self._start()
        assert self._keys.cluster
        return self._keys.cluster, self._keys.tenant

    def _fetch_keys(self) -> Json:
        return self._client.jwks() if self._client and self._jwks is None else self._jwks or {}

    def _observe(self, claims: str) -> None:
        self._services.transact(lambda db: db.call("observe_grant", claims=claims))

    def after_fork(self) -> None:
        """Forget the parent's threads and locks. This is called automatically in a forked child."""
        self._background = None
        self._lock = threading.Lock()
        self._starter = Starter(self._start)
        self._readers = LinkPool(self._database)
        self._services.revocations = Revocations()
        self._services.activity = Activity()
        self._keys.after_fork()


@asynccontextmanager
async def _holding_session(db: Database, commit: bool) -> AsyncIterator[None]:
    """Unless the write succeeds, leave nothing on `db` that a dependency or middleware could commit."""
    # Within another write, the open transaction has the work of that write's handler.
    db.has_earlier_work = commit and db.in_transaction() and not is_in_write()
    with tracking_request(has_grant=True), db.holding_hooks(commit):
        try:
            yield
        except Exception:
            # A cancellation is left out, because the connection may be in the middle of a statement.
            await _discard_earlier_work(db)
            raise
        if not db.has_write:
            await _discard_earlier_work(db)


async def _discard_earlier_work(db: Database) -> None:
    try:
        await db.discard_earlier_work()
    except Exception as error:
        log.warning("failed to roll back after a write that did not take place: %s", type(error).__name__)


def _not_started() -> Rejection:
    return Rejection("busy", "the service cannot reach its cluster yet; retry later")


def _lease_claims(grant: Json) -> str:
    """Return the claims that a renewal does not change."""
    return json.dumps({name: value for name, value in grant.items() if name not in ("iat", "exp", "jti")})


def _milliseconds(name: str, duration: Duration, minimum: int) -> int:
    result = round(seconds(name, duration) * 1000)
    if result < minimum:
        raise ConfigurationError(f"`{name}` is {duration}; use at least {minimum} ms")
    return result
