-- The guard's PostgreSQL schema, with each table, trigger and function in its current form.
--
-- This file is for reading. Databases are installed and upgraded by the migrations in `sql/`. To change the schema, add a
-- migration and make the same change here: tests/e2e/guard/test_schema.py fails if the two differ in more than comments and
-- white space. docs/reference/guard-sql.md describes the functions that a service calls.
--
-- Contents
--   1. Tables
--   2. Admitting a write
--   3. Recording the outcome
--   4. Fencing
--   5. Events from the cluster
--   6. The fast path of the Rust guard
--   7. Restores, failovers and other clusters
--   8. Triggers
--   9. Versions of protected tables
--  10. Guarded writes to protected tables
--  11. Protecting a table
--  12. Migration support
--
-- A guarded write is one transaction: `admit` (or `judge`) checks the request and inserts a record under its idempotency key,
-- the service changes its own rows, and `finish` stores the response in the record.
--
-- Terms
--   grant     The signed token that proves a lease. `claims` is its payload; see docs/reference/grant.md.
--   fence     A lease's fencing token. A lease that is granted later has a higher one.
--   scope     A resource ID such as `a/b`, or a subtree such as `a/b/**`, which covers `a/b` and everything below it.
--   entry     One scope of a grant, as JSON: `s` is the scope, `m` the mode, `a` the allowed actions and `apr` the actions that
--             need approval.
--   mode      `x` (exclusive), `s` (shared) or `o` (optimistic). Two modes conflict unless both are `s` or both are `o`.
--   mark      A high-water mark: the highest fence that this database has seen for one scope and mode.
--   attempt   A JSON object that describes one request: its grant, key, fingerprint, resource and action.
--   verdict   The JSON result of checking an attempt: `permitted`, `done` (replay the stored response) or `refused`.
--
-- Conventions
--   - The prefix `of_` keeps a parameter or variable distinct from the column of the same name.
--   - `ignored := f() IS NULL` calls `f` for its side effect. PL/pgSQL evaluates a simple assignment without starting a query,
--     as `PERFORM` would.
--   - The functions that every write calls plan each query once per connection (`plan_cache_mode`). `enable_seqscan = off` keeps a
--     plan that was made for a small table from scanning that table after it has grown.
--   - Released guards call these functions, so the names of functions, parameters and columns cannot change.

CREATE SCHEMA IF NOT EXISTS ringfence;

-- Allows a function to appear before the functions that it calls.
SET check_function_bodies = off;


-- 1. Tables
--
-- Keys are compared by their bytes (`COLLATE "C"`), so the scopes below a resource form one range of an index. The upper limit of a
-- fence is 2^53 - 1, the largest integer that every JSON parser reads exactly.

-- The high-water marks of each scope, one column per mode. 0 means that no grant has been seen. Marks are never lowered or deleted.
-- The scope `**` overlaps every other, and only `reseed` writes it.
CREATE TABLE ringfence.marks (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    scope text COLLATE "C" NOT NULL,
    exclusive bigint NOT NULL DEFAULT 0 CHECK (exclusive BETWEEN 0 AND 9007199254740991),
    shared bigint NOT NULL DEFAULT 0 CHECK (shared BETWEEN 0 AND 9007199254740991),
    optimistic bigint NOT NULL DEFAULT 0 CHECK (optimistic BETWEEN 0 AND 9007199254740991),
    -- A scope has up to two rows: one for the grants that were presented, and one for the leases that the cluster has announced.
    -- Both reject older grants. Only the first is raised under locks, so only it proves that older writes have ended.
    is_announced boolean NOT NULL DEFAULT false,
    -- The scope comes first, so that a search for a list of scopes can use the index under any query plan.
    PRIMARY KEY (scope, cluster, tenant, is_announced)
);

-- The newest incarnation of each cluster. A cluster gets a new incarnation when it is restored from a backup, and the grants of
-- earlier incarnations are then rejected. Incarnation IDs have no order, so `witness`, a fence that was granted in this
-- incarnation, decides which of two is newer.
CREATE TABLE ringfence.lives (
    cluster text COLLATE "C" PRIMARY KEY,
    incarnation text NOT NULL,
    witness bigint NOT NULL CHECK (witness BETWEEN 1 AND 9007199254740991)
);

-- Leases without an exclusive scope that have ended other than by a release. Raising a mark would also reject the other holders
-- of a shared or optimistic scope, so these leases are rejected by their ID. `fence` is the fence that the cluster assigned to the
-- end of the lease.
CREATE TABLE ringfence.ends (
    cluster text COLLATE "C" NOT NULL,
    lease text COLLATE "C" NOT NULL,
    fence bigint NOT NULL CHECK (fence BETWEEN 1 AND 9007199254740991),
    until_unix_ms bigint NOT NULL,
    PRIMARY KEY (cluster, lease)
);
CREATE INDEX ends_until ON ringfence.ends (until_unix_ms);

-- The first lease that presented each fence. A second lease with the same fence is rejected. A cluster can issue one only after a
-- node was restarted from an older copy of its data directory. The trigger `prune` limits the size of this table.
CREATE TABLE ringfence.fence_holders (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    fence bigint NOT NULL,
    lease text NOT NULL,
    PRIMARY KEY (fence, cluster, tenant)
);

-- Approvals that were withdrawn. A row is kept until all signed statements of its approval have expired.
CREATE TABLE ringfence.withdrawals (
    cluster text COLLATE "C" NOT NULL,
    approval text COLLATE "C" NOT NULL,
    until_unix_ms bigint NOT NULL,
    PRIMARY KEY (approval, cluster)
);
CREATE INDEX withdrawals_until ON ringfence.withdrawals (until_unix_ms);

-- One record for each idempotency key: the request, its state and the response to replay. A record is deleted only if its
-- operation had no effect. The table has no CHECK constraints, because PostgreSQL would parse them again for every write.
CREATE TABLE ringfence.operations (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    principal text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    fingerprint text NOT NULL,
    resource text COLLATE "C" NOT NULL,
    action text COLLATE "C" NOT NULL,
    business_key text COLLATE "C",
    -- `running`, `succeeded`, `failed`, `canceled` or `unknown`.
    state text NOT NULL DEFAULT 'running',
    -- `created`, or `reused` if the record is a copy of another operation with the same business key.
    outcome text NOT NULL DEFAULT 'created',
    -- The run, lease and fence of the latest attempt.
    run text NOT NULL,
    lease text NOT NULL,
    fence bigint NOT NULL,
    -- The number of the latest attempt. Only an external effect can have more than one.
    begun integer NOT NULL DEFAULT 1,
    -- Set only for an external effect. After this time, a `running` record counts as `unknown`.
    deadline_unix_ms bigint,
    -- The ID of the cluster operation whose approval the write used.
    approval text COLLATE "C",
    -- The provider's ID for an external effect.
    reference text,
    -- The stored response. If a finished operation has none, `without_answer` is the reason: `too_large` or `retired`.
    -- `rolled_back` marks an unknown outcome from `record_unknown`, which does not block its resource.
    status integer,
    headers jsonb,
    body bytea,
    without_answer text,
    ended_unix_ms bigint,
    -- The version that the write produced, and a JSON array of the fields that it changed, if the service reported them.
    changed_to bigint,
    changed_fields jsonb,
    -- The application's account that sent the request, if the service names one.
    account text,
    -- True if the write left a protected resource at the version that it found.
    is_unchanged boolean,
    PRIMARY KEY (cluster, tenant, principal, key)
);
-- A business key belongs to one operation. A failed operation and a `reused` copy do not occupy it.
CREATE UNIQUE INDEX operations_business ON ringfence.operations (cluster, tenant, resource, action, business_key)
    WHERE business_key IS NOT NULL AND outcome = 'created' AND state <> 'failed';
-- An approval can be used once, or once per step if its operation has several steps. Each step has its own key.
CREATE UNIQUE INDEX operations_approval ON ringfence.operations (cluster, tenant, approval, key)
    WHERE approval IS NOT NULL;
-- Finds the operation that blocks a resource.
CREATE INDEX operations_unresolved ON ringfence.operations (cluster, tenant, resource)
    WHERE state IN ('running', 'unknown');
-- For `changed_since`.
CREATE INDEX operations_changes ON ringfence.operations (cluster, tenant, resource, changed_to)
    WHERE changed_fields IS NOT NULL;
-- For `retire_before`.
CREATE INDEX operations_ended ON ringfence.operations (ended_unix_ms) WHERE status IS NOT NULL;

-- The transactional outbox. A write inserts its messages, and each is deleted after it has been delivered.
CREATE TABLE ringfence.outbox (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    topic text COLLATE "C" NOT NULL,
    key text NOT NULL,
    body text NOT NULL,
    -- The principal and idempotency key of the write that inserted the message.
    principal text COLLATE "C",
    operation text COLLATE "C"
);
CREATE INDEX outbox_topic ON ringfence.outbox (cluster, tenant, topic, number);

-- One row with what every write must know about the database's past.
CREATE TABLE ringfence.history (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    -- A restore or a failover may have lost versions up to this one, so `next_version` continues above it.
    version_floor bigint NOT NULL DEFAULT 0,
    -- The last known result of `timeline`. Null unless `watch_timeline` is on.
    timeline text,
    -- The time at which the guard last found another timeline.
    failover_unix_ms bigint,
    has_several_clusters boolean NOT NULL DEFAULT false,
    has_protected_tables boolean NOT NULL DEFAULT false,
    -- The highest sum of change records that `unprotect` has deleted.
    unprotected_weight bigint NOT NULL DEFAULT 0
);
INSERT INTO ringfence.history (has_several_clusters) SELECT count(*) > 1 FROM ringfence.lives;

-- Returns PostgreSQL's timeline, or null on a managed server that does not reveal it.
CREATE FUNCTION ringfence.server_timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8);
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END $$;

-- One row that says where the guard's tables were installed, so that `reseed` can tell new tables from a copy of the server.
CREATE TABLE ringfence.installation (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    timeline text,
    -- Null if the guard already had records when this row was inserted.
    server_start timestamptz,
    accepts_partial_restore boolean NOT NULL DEFAULT false
);
INSERT INTO ringfence.installation (timeline, server_start) VALUES (ringfence.server_timeline(),
    CASE WHEN NOT EXISTS (SELECT FROM ringfence.operations) THEN pg_postmaster_start_time() END);

-- Whether the guard of `cluster` honours the records that were made under `other`.
CREATE TABLE ringfence.cluster_decisions (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    other text COLLATE "C" NOT NULL,
    decision text NOT NULL,
    PRIMARY KEY (cluster, tenant, other)
);


-- 2. Admitting a write

-- Calls `judge`, and raises a rejection as an error. Its SQLSTATE is `RF` followed by the HTTP status, and its DETAIL is the
-- verdict. The error aborts the transaction, which also undoes the marks that `judge` raised, so the caller rolls back and then
-- commits a call of `observe`.
CREATE FUNCTION ringfence.admit(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    verdict jsonb := ringfence.judge(attempt);
BEGIN
    IF verdict->>'verdict' = 'refused' THEN
        PERFORM ringfence.reject(verdict);
    END IF;
    RETURN verdict;
END $$;

-- Raises a `refused` verdict as the error that `admit` describes. Does nothing for null.
CREATE FUNCTION ringfence.reject(verdict jsonb) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    RAISE '%', verdict->>'error' USING DETAIL = verdict::text, ERRCODE = 'RF' || CASE verdict->>'error'
        WHEN 'out_of_scope' THEN '403' WHEN 'action_not_permitted' THEN '403'
        WHEN 'stale_version' THEN '412' WHEN 'fingerprint_conflict' THEN '422' WHEN 'answer_too_large' THEN '422' WHEN 'key_retired' THEN '422'
        WHEN 'busy' THEN '503' ELSE '409' END;
END $$;

-- Decides whether an attempt may write, and returns a verdict. If the attempt is permitted, this inserts its `running` record and
-- holds locks until the end of the transaction. A rejection is returned, not raised, so that the caller can commit the marks.
--
-- The order of the checks decides which error a request gets, and is the same in the guard's other stores.
CREATE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_principal text := claims->>'principal';
    of_key text := attempt->>'key';
    of_resource text := attempt->>'resource';
    is_external boolean := coalesce(attempt->>'deadline_ms', '') <> '';
    retention_ms bigint := coalesce((attempt->>'retention_ms')::bigint, 86400000);
    superseded_by jsonb;
    now_unix_ms bigint;
    verdict jsonb;
    rejection jsonb;
    protection jsonb;
    same_key ringfence.operations;
    other ringfence.operations;
    past ringfence.history;
    ignored boolean;
BEGIN
    -- The checks must see what was committed while they waited for locks. A stricter level would show an older snapshot.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'a guarded write needs the isolation level READ COMMITTED' USING ERRCODE = 'RF500';
    END IF;
    superseded_by := ringfence.see(claims, is_external OR coalesce((attempt->>'alone')::boolean, false));
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;
    SELECT * INTO past FROM ringfence.history WHERE is_only_row;
    IF past.timeline IS NOT NULL AND past.timeline <> ringfence.timeline() THEN
        PERFORM ringfence.notice_failover();
        SELECT * INTO past FROM ringfence.history WHERE is_only_row;
    END IF;
    now_unix_ms := ringfence.now_of(attempt);
    LOOP
        -- Is this a retry? This comes first, so that a client learns the outcome of its write even after it has lost the lease.
        SELECT * INTO same_key FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key FOR UPDATE;
        IF same_key.key IS NOT NULL THEN
            verdict := ringfence.earlier(same_key, attempt, retention_ms, now_unix_ms);
            IF verdict IS NOT NULL THEN
                RETURN verdict;
            END IF;
        ELSIF past.has_several_clusters THEN
            verdict := ringfence.key_in_other_cluster(attempt, retention_ms, now_unix_ms);
            IF verdict IS NOT NULL THEN
                RETURN verdict;
            END IF;
        END IF;

        -- Does the grant cover the write, and is it still current?
        verdict := ringfence.cover(attempt);
        IF verdict->>'verdict' = 'refused' THEN
            RETURN verdict;
        END IF;
        IF superseded_by IS NOT NULL THEN
            RETURN ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by));
        END IF;
        IF coalesce(attempt->'leeway_ms', '5000') <> 'null'
            AND now_unix_ms >= (claims->>'exp')::numeric * 1000 + coalesce((attempt->>'leeway_ms')::bigint, 5000)
        THEN
            RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
        END IF;

        -- After a failover, `see` binds only a lease that is known to have outlived it.
        IF past.failover_unix_ms IS NOT NULL THEN
            IF NOT EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = (claims->>'fence')::bigint AND cluster = of_cluster AND tenant = of_tenant)
            THEN
                RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease', 'failover', true));
            END IF;
        END IF;

        IF past.has_several_clusters AND same_key.key IS NULL THEN
            rejection := ringfence.resource_in_other_cluster(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
        END IF;

        -- Does an operation under another key already have this business key?
        IF attempt->>'business_key' IS NOT NULL THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
                AND state <> 'failed' AND (principal, key) <> (of_principal, of_key);
            IF other.key IS NOT NULL THEN
                IF other.state IN ('running', 'unknown') THEN
                    RETURN ringfence.unresolved(other, now_unix_ms);
                END IF;
                IF other.account <> attempt->>'account' THEN
                    RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
                END IF;
                -- Its response is reused for as long as it is stored, whatever the retention.
                verdict := ringfence.told(other, 'reused', 9000000000000000, now_unix_ms);
                -- Copy the response to the new key. A rejection leaves the new key unused.
                IF verdict->>'verdict' = 'done' THEN
                    PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, other);
                END IF;
                RETURN verdict;
            END IF;
        END IF;

        -- Is the resource blocked by an external effect that is in progress or has an unknown outcome?
        -- The first query spares most writes the second, for which the planner may choose to read all records of the tenant.
        IF EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND state IN ('running', 'unknown') AND without_answer IS NULL AND (principal, key) <> (of_principal, of_key)
            LIMIT 1;
            IF other.key IS NOT NULL THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            END IF;
        END IF;

        -- Is the write approved, if it needs to be? If it is a compensation, can its step be undone?
        IF (verdict->>'needs_approval')::boolean THEN
            rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
            -- A write that is already stale must not reach an approver.
            IF rejection->>'error' = 'approval_required' AND past.has_protected_tables AND attempt->'compare' = 'true' THEN
                protection := ringfence.compare_version(attempt);
                IF protection->>'error' = 'stale_version' THEN
                    RETURN protection;
                END IF;
            END IF;
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('approval', attempt->'approval'->'operation');
        END IF;
        rejection := CASE WHEN right(of_key, 5) = '.undo' THEN ringfence.lack_of_step(attempt) END;
        IF rejection IS NOT NULL THEN
            RETURN rejection;
        END IF;

        -- Is a resource of a protected table at the expected version?
        IF past.has_protected_tables THEN
            protection := ringfence.compare_version(attempt);
            IF protection->>'verdict' = 'refused' THEN
                RETURN protection;
            END IF;
            verdict := verdict || CASE WHEN attempt->'compare' = 'true' THEN protection ELSE '{"tracked": true}' END;
        END IF;

        verdict := verdict || jsonb_build_object('begun', coalesce(same_key.begun, 0) + 1,
            'deadline_unix_ms', now_unix_ms + (attempt->>'deadline_ms')::bigint);
        IF past.version_floor > 0 THEN
            verdict := verdict || jsonb_build_object('version_floor', past.version_floor);
        END IF;
        -- Only `enter` sets `record_deferred`.
        IF (CASE WHEN attempt ? 'record_deferred' THEN true
            ELSE ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) END)
        THEN
            -- The trigger function `refuse_unguarded` reads this list of resources.
            ignored := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
            IF past.has_protected_tables THEN
                ignored := ringfence.resume(attempt, protection);
            END IF;
            RETURN verdict;
        END IF;
        -- A concurrent transaction has just committed the same business key or approval. Check again, to report its outcome.
    END LOOP;
END $$;

-- Admits a write of the Python or TypeScript guard: calls `judge`, and then locks the resource under two names. The locks make a
-- handler's read, version check and write atomic, even if there is no row to lock yet. `spelling` is the same for all IDs that may
-- name one row, and the exact ID is the name that earlier releases lock. A `permitted` verdict has two more members:
--   record_deferred   No record was inserted. The caller ends the write with `complete` or `abandon`, not `finish` or `free`.
--   is_latest         No record has a version above `version`, or is a deletion. Present only if `version` is given and the
--                     resource is not protected.
--
-- Other transactions cannot see an uncommitted record, so a copy of the request waits for the key's lock either way. The record is
-- needed early only to claim an external effect, or to occupy a business key or an approval in its unique index.
CREATE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_resource text := attempt->>'resource';
    -- Not empty if the handler of a deferred write makes another guarded write in its transaction.
    enclosing text := coalesce(current_setting('ringfence.deferred', true), '');
    deferral jsonb := CASE WHEN enclosing = '' AND coalesce(attempt->>'deadline_ms', attempt->>'business_key', attempt->>'approval') IS NULL
        THEN '{"record_deferred": true}'::jsonb ELSE '{}' END;
    verdict jsonb;
    highest bigint;
    ignored boolean;
BEGIN
    IF enclosing = concat_ws(' ', of_cluster, of_tenant, of_resource) THEN
        RETURN ringfence.refusal('operation_in_progress', '{"left_ms": null}');
    END IF;
    verdict := ringfence.judge(jsonb_set(attempt, '{grant}', ringfence.expand_grant(attempt->'grant')) || deferral);
    IF verdict->>'verdict' <> 'permitted' THEN
        RETURN verdict;
    END IF;
    ignored := pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', of_tenant, spelling), 0)) IS NULL;
    IF spelling <> of_resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', of_tenant, of_resource), 0)) IS NULL;
    END IF;
    IF deferral <> '{}' THEN
        -- A commit runs the query of every open cursor `WITH HOLD`, so this one does the job of the trigger `unfinished` without a row.
        EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
        ignored := set_config('ringfence.deferred', concat_ws(' ', of_cluster, of_tenant, of_resource), true) IS NULL;
    END IF;
    IF version IS NULL OR verdict ? 'protected' THEN
        RETURN verdict || deferral;
    END IF;
    -- This query starts after the locks are held. A deletion has no version, and sorts first.
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN verdict || deferral || jsonb_build_object('is_latest', NOT FOUND OR coalesce(highest <= version, false));
END $$;

-- Fails the commit of a write whose record is still deferred.
CREATE FUNCTION ringfence.reject_commit() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'the write to % was admitted but not finished', split_part(current_setting('ringfence.deferred'), ' ', 3) USING ERRCODE = 'RF500';
END $$;

-- Returns the verdict for an attempt whose key already has the record `known`. Returns null if the operation may start again,
-- which is allowed only for an external effect with an unknown outcome that the service can look up at its provider.
-- A different command is a conflict, even while the first one is in progress.
CREATE FUNCTION ringfence.earlier(
    known ringfence.operations, attempt jsonb, retention_ms bigint, now_unix_ms bigint
) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        -- A record or an attempt without an account matches any, so that retries keep working while a service is upgraded.
        WHEN known.account <> attempt->>'account' THEN ringfence.refusal('fingerprint_conflict', '{"other_account": true}')
        WHEN known.fingerprint IS DISTINCT FROM attempt->>'fingerprint' OR known.business_key <> attempt->>'business_key' THEN
            ringfence.refusal('fingerprint_conflict',
                jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)))
        WHEN known.state IN ('succeeded', 'failed', 'canceled') THEN
            ringfence.told(known, 'replayed', retention_ms, now_unix_ms)
        WHEN ringfence.state_at(known, now_unix_ms) = 'unknown' AND coalesce(attempt->>'deadline_ms', '') <> ''
            AND coalesce((attempt->>'lookup')::boolean, false)
        THEN
            -- Wait for the deadline. An earlier lookup could miss a call that is still on its way to the provider.
            CASE WHEN known.deadline_unix_ms > now_unix_ms THEN ringfence.refusal('operation_in_progress',
                jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms)) END
        ELSE ringfence.unresolved(known, now_unix_ms) END
$$;

-- Finds the grant's entry for the resource and checks the action. Returns a rejection, or a `permitted` verdict that says whether
-- the write needs approval. A shared lease never allows a write, and a grant that may only propose allows only a preview.
CREATE FUNCTION ringfence.cover(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    resource text := attempt->>'resource';
    claims jsonb := attempt->'grant';
    entry jsonb;
BEGIN
    IF attempt->>'further_actions' IS NOT NULL OR attempt->>'covers' IS NOT NULL THEN
        RETURN ringfence.cover_further(attempt);
    END IF;

    -- `a/b/**` covers `a/b` and every resource that starts with `a/b/`.
    SELECT scope INTO entry FROM jsonb_array_elements(claims->'scopes') AS scope
    WHERE scope->>'s' = resource
        OR (right(scope->>'s', 3) = '/**' AND starts_with(resource || '/', left(scope->>'s', -2)));
    IF entry IS NULL THEN
        RETURN ringfence.refusal('out_of_scope');
    END IF;
    IF entry->>'m' = 's' OR NOT coalesce(entry->'a', '["*"]') ?| ARRAY['*', attempt->>'action']
        OR (coalesce(claims->>'authority', 'write') <> 'write' AND NOT coalesce((attempt->>'preview')::boolean, false))
    THEN
        RETURN ringfence.refusal('action_not_permitted');
    END IF;
    RETURN jsonb_build_object('verdict', 'permitted', 'scope', entry->>'s', 'mode', entry->>'m', 'needs_approval',
        lower(coalesce(entry->>'apr', '[]') COLLATE "C")::jsonb ?| ARRAY['*', lower((attempt->>'action') COLLATE "C")]
            AND (claims->'rules' IS NULL OR ringfence.rules_require_approval(claims->'rules', resource, attempt->>'action')));
END $$;

-- Returns the attempt's own action, followed by those that its route has added.
CREATE FUNCTION ringfence.actions_of(attempt jsonb) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF attempt->>'further_actions' IS NULL THEN
        RETURN ARRAY[attempt->>'action'];
    END IF;
    RETURN ARRAY[attempt->>'action'] || ARRAY(SELECT jsonb_array_elements_text(attempt->'further_actions'));
END $$;

-- Does the work of `cover` for an attempt with `further_actions` or `covers`.
CREATE FUNCTION ringfence.cover_further(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    plain jsonb := attempt - 'further_actions' - 'covers';
    verdict jsonb := ringfence.cover(plain);
    needs_approval boolean := verdict->'needs_approval' = 'true';
    actions text[] := ringfence.actions_of(attempt);
    action text;
    scope text;
    other jsonb;
BEGIN
    IF verdict->>'verdict' = 'refused' THEN
        RETURN verdict;
    END IF;

    FOREACH action IN ARRAY actions[2:] LOOP
        other := ringfence.cover(plain || jsonb_build_object('action', action));
        IF other->>'verdict' = 'refused' THEN
            RETURN other || jsonb_build_object('action', action, 'detail',
                format('this command also has the action `%s`, which the grant does not allow on %s; acquire a lease with both `%s` and `%1$s`',
                    action, attempt->>'resource', attempt->>'action'));
        END IF;
        needs_approval := needs_approval OR other->'needs_approval' = 'true';
    END LOOP;

    FOR scope IN SELECT jsonb_array_elements_text(nullif(attempt->'covers', 'null')) LOOP
        CONTINUE WHEN scope = attempt->>'resource';
        FOREACH action IN ARRAY actions LOOP
            IF attempt->'compare' IS DISTINCT FROM 'true' THEN
                other := ringfence.lack_of_whole_scope(plain || jsonb_build_object('action', action), scope);
                IF other IS NOT NULL THEN
                    RETURN other;
                END IF;
            END IF;
            -- Without `denials`, a denial looks like a rule that requires approval, but the cluster would ask no approver about it.
            IF NOT needs_approval AND attempt #> '{grant,denials}' = 'true' THEN
                needs_approval := ringfence.has_rule_within(attempt->'grant', scope, action, false);
            END IF;
        END LOOP;
    END LOOP;
    RETURN verdict || jsonb_build_object('needs_approval', needs_approval);
END $$;

-- Returns a rejection unless the attempt's action may change all of a covered scope, given an approval. That is required if the route is
-- not protected, because nothing may check its rows, and a grant shows no rules for resources that the caller has left out of its lease.
CREATE FUNCTION ringfence.lack_of_whole_scope(attempt jsonb, scope text) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    action text := attempt->>'action';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('resource', scope));
    problem text;
BEGIN
    IF verdict->>'error' = 'out_of_scope' THEN
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := format('on which the grant does not allow the action `%s`; check its mode and actions', action);
    ELSIF ringfence.has_rule_within(claims, scope, action, true) THEN
        verdict := ringfence.refusal('action_not_permitted', '{"denied": true}');
        problem := format('on which a rule denies the action `%s`; no approval can permit it, so ask an administrator to change the rule', action);
    ELSIF claims->'denials' IS DISTINCT FROM 'true' AND ringfence.has_rule_within(claims, scope, action, false) THEN
        verdict := ringfence.refusal('action_not_permitted');
        problem := 'which needs approval, but `covers` needs a grant that marks denials; upgrade the cluster and renew the lease';
    ELSE
        RETURN NULL;
    END IF;
    RETURN verdict || jsonb_build_object('resource', ringfence.resource_of(scope), 'detail', format('the write can change %s, %s', scope, problem));
END $$;

-- Returns whether a denial, or else a rule that requires approval, is the first to match the action in some leased part of a scope.
-- As in the cluster, a rule is shadowed only if a single earlier one includes all of that part.
CREATE FUNCTION ringfence.has_rule_within(claims jsonb, scope text, action text, is_denial boolean) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    -- Without `rules`, an entry's `apr` applies to all of its scope.
    rules jsonb := coalesce(claims->'rules', '[{"p": "*/**", "apr": true}]');
    entry jsonb;
    rule jsonb;
    leased text;
    region text;
    earlier text[];
BEGIN
    FOR entry IN SELECT jsonb_array_elements(claims->'scopes') LOOP
        CONTINUE WHEN NOT lower(coalesce(entry->>'apr', '[]') COLLATE "C")::jsonb ?| ARRAY['*', lower(action COLLATE "C")];
        leased := ringfence.intersection(entry->>'s', scope);
        CONTINUE WHEN leased IS NULL;

        earlier := '{}';
        FOR rule IN SELECT jsonb_array_elements(rules) LOOP
            CONTINUE WHEN NOT ringfence.matches_action(rule, action);
            region := ringfence.intersection(coalesce(rule->>'p', rule->>'s'), leased);
            CONTINUE WHEN region IS NULL;
            IF rule->'apr' = 'true' AND rule @> '{"deny": true}' = is_denial
                AND NOT EXISTS (SELECT FROM unnest(earlier) AS shadow WHERE ringfence.intersection(shadow, region) = region)
            THEN
                RETURN true;
            END IF;
            earlier := earlier || region;
        END LOOP;
    END LOOP;
    RETURN false;
END $$;

-- Returns the scope of the resources that two scopes share, or null if there are none. In all three, `*` stands for one segment.
CREATE FUNCTION ringfence.intersection(one text, another text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    ones text[] := string_to_array(ringfence.resource_of(one), '/');
    others text[] := string_to_array(ringfence.resource_of(another), '/');
    is_one_subtree boolean := right(one, 3) = '/**';
    is_another_subtree boolean := right(another, 3) = '/**';
    shared text[] := '{}';
BEGIN
    IF (cardinality(ones) < cardinality(others) AND NOT is_one_subtree) OR (cardinality(others) < cardinality(ones) AND NOT is_another_subtree) THEN
        RETURN NULL;
    END IF;
    FOR place IN 1..greatest(cardinality(ones), cardinality(others)) LOOP
        IF nullif(ones[place], '*') <> nullif(others[place], '*') THEN
            RETURN NULL;
        END IF;
        shared := shared || coalesce(nullif(ones[place], '*'), others[place], '*');
    END LOOP;
    RETURN array_to_string(shared, '/') || CASE WHEN is_one_subtree AND is_another_subtree THEN '/**' ELSE '' END;
END $$;

-- Returns whether a rule's `p`, a scope in which `*` stands for one segment, covers the resource. Returns null without a pattern.
CREATE FUNCTION ringfence.pattern_covers(pattern text, resource text) RETURNS boolean
LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT bool_and(CASE
        WHEN wanted IS NULL OR wanted = '**' THEN right(pattern, 3) = '/**'
        ELSE segment IS NOT NULL AND wanted IN ('*', segment) END)
    FROM unnest(string_to_array(pattern, '/'), string_to_array(resource, '/')) AS pair (wanted, segment)
$$;

-- Returns whether a rule of a grant matches an action. A rule that requires approval, as every denial also does, matches its actions
-- case-insensitively, so that another spelling cannot avoid it.
CREATE FUNCTION ringfence.matches_action(rule jsonb, action text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(rule->'a', '["*"]') ?| ARRAY['*', action]
        OR ((rule->>'apr')::boolean AND lower((rule->>'a') COLLATE "C")::jsonb ? lower(action COLLATE "C"))
$$;

-- Returns the first of a grant's `rules` that matches the resource and action, or null.
CREATE FUNCTION ringfence.deciding_rule(rules jsonb, resource text, action text) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT rule FROM jsonb_array_elements(rules) WITH ORDINALITY AS listed (rule, number)
    WHERE coalesce(ringfence.pattern_covers(rule->>'p', resource), rule->>'s' = ANY (ringfence.covering(resource) || resource))
        AND ringfence.matches_action(rule, action)
    ORDER BY number LIMIT 1
$$;

-- Returns whether the deciding rule requires approval.
CREATE FUNCTION ringfence.rules_require_approval(rules jsonb, resource text, action text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce((ringfence.deciding_rule(rules, resource, action)->>'apr')::boolean, false)
$$;

-- Returns a rejection if a rule denies any action of the attempt on a resource, which may be outside the grant's scopes. Otherwise returns null.
-- The cluster has judged the resource that a statement names, and the grant can be older than a change of the rule.
CREATE FUNCTION ringfence.denial(attempt jsonb, resource text) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    rules jsonb := attempt #> '{grant,rules}';
    action text;
BEGIN
    IF rules IS NULL OR NOT rules @> '[{"deny": true}]' THEN
        RETURN NULL;
    END IF;
    FOREACH action IN ARRAY ringfence.actions_of(attempt) LOOP
        CONTINUE WHEN attempt #>> '{approval,resource}' = resource
            AND (attempt #>> '{approval,action}' = action OR attempt #> '{approval,further_actions}' ? action);
        IF ringfence.deciding_rule(rules, resource, action)->'deny' = 'true' THEN
            RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('denied', true, 'resource', resource, 'detail',
                format('the write changes %s, on which a rule denies the action `%s`; no approval can permit it, so leave that resource '
                    'unchanged or ask an administrator to change the rule', resource, action)));
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- Checks the attempt's approval statement. Returns a rejection if the statement is missing, used, withdrawn, for another write or
-- expired, and null otherwise. `other` names the first part of the write that differs from the statement.
CREATE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    statement jsonb := nullif(attempt->'approval', 'null');
    versions jsonb := coalesce(nullif(attempt->'expected_versions', 'null'), '[]');
    further jsonb := jsonb_strip_nulls(jsonb_build_object(
        'further_actions', nullif(attempt->'further_actions', '[]'), 'covers', nullif(attempt->'covers', '[]')));
    advice CONSTANT text := 'include that in the request for approval, as a job does if it calls this service directly; the gateway does not';
    other text;
BEGIN
    -- A denied write gets this too. Its client then asks the cluster for an approval, and the cluster reports the denial.
    IF statement IS NULL THEN
        RETURN ringfence.refusal('approval_required', CASE WHEN further = '{}' THEN '{}'
            ELSE jsonb_build_object('detail', format('this write requires an approval that also names %s; %s', further, advice)) END);
    END IF;
    IF EXISTS (SELECT FROM ringfence.operations AS used
        WHERE used.cluster = statement->>'iss' AND used.tenant = statement->>'tenant'
            AND used.approval = statement->>'operation' AND used.key = statement->>'key'
            AND (used.principal, used.key) <> (claims->>'principal', attempt->>'key'))
    THEN
        RETURN ringfence.refusal('approval_consumed');
    END IF;
    IF EXISTS (SELECT FROM ringfence.withdrawals WHERE approval = statement->>'approval' AND cluster = statement->>'iss') THEN
        RETURN ringfence.refusal('approval_expired', '{"withdrawn": true}');
    END IF;
    other := CASE
        WHEN statement->>'requested_by' IS DISTINCT FROM claims->>'principal' THEN 'the principal'
        WHEN statement->>'fingerprint' IS DISTINCT FROM attempt->>'fingerprint' THEN 'the command'
        WHEN statement->>'key' IS DISTINCT FROM attempt->>'key' THEN 'the key'
        WHEN statement->>'resource' IS DISTINCT FROM attempt->>'resource' THEN 'the resource'
        WHEN statement->>'action' IS DISTINCT FROM attempt->>'action' THEN 'the action'
        WHEN statement->>'expected_version' IS NOT NULL
            AND versions <> jsonb_build_array(trim('"' FROM statement->>'expected_version')) THEN 'the version'
        WHEN statement->>'run' <> claims->>'sub' THEN 'the run'
    END;
    IF other IS NOT NULL THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', other));
    END IF;
    IF NOT statement @> further THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object(
            'what', CASE WHEN statement @> (further - 'covers') THEN 'the resource' ELSE 'the action' END,
            'detail', format('the approval must also name %s; %s', further, advice)));
    END IF;
    IF now_unix_ms >= (statement->>'exp')::bigint * 1000 THEN
        RETURN ringfence.refusal('approval_expired');
    END IF;
    RETURN NULL;
END $$;

-- Checks a compensation, which is a write that undoes one step of an operation and has the key `OPERATION.STEP.undo`. The step must
-- have succeeded in this database, and no other operation may have changed the resource since, because that change would be undone
-- too. Returns a rejection, or null if the compensation is valid or the write is not one.
--
-- The check counts versions. If a resource's versions grow by more than one per write, it rejects some valid compensations.
CREATE FUNCTION ringfence.lack_of_step(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    -- The key of the step, and the ID of its operation.
    parts text[] := regexp_match(attempt->>'key', '^((op_[0-9A-Z]{26})\.[1-9][0-9]*)\.undo$');
    versions jsonb := nullif(attempt->'expected_versions', 'null');
    wanted numeric := CASE WHEN jsonb_array_length(versions) = 1 THEN (versions->>0)::numeric END;
    step ringfence.operations;
BEGIN
    IF parts IS NULL THEN
        RETURN NULL;
    END IF;
    SELECT * INTO step FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = parts[1]
        AND resource = attempt->>'resource' AND state = 'succeeded' AND outcome = 'created';
    IF step.key IS NULL THEN
        RETURN ringfence.refusal('invalid_transition');
    END IF;
    -- Allowed if the route has no versions, if it recreates what the step deleted, or if this operation made every later version.
    IF versions IS NULL OR (versions = '[]' AND step.changed_to IS NULL) OR wanted - step.changed_to = (
        SELECT count(*) FROM ringfence.operations
        -- `/` is the character after `.`, so this range has the keys of all steps of the operation.
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key > parts[2] || '.' AND key < parts[2] || '/' AND resource = attempt->>'resource'
            AND changed_to > step.changed_to AND changed_to <= wanted AND is_unchanged IS NOT TRUE)
    THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.refusal('stale_version', jsonb_build_object('made', step.changed_to));
END $$;

-- Stores the `running` record of an attempt. `times` is the attempt's number: 1 inserts a record, and a higher number takes over
-- the existing one. With `of`, the new record is instead a finished copy of that operation, which has the same business key.
-- Returns false if a concurrent transaction has taken the key, business key or approval.
--
-- The record of an external effect must survive a crash, or the effect could run twice, so its commit is made synchronous.
CREATE FUNCTION ringfence.claim(
    attempt jsonb, times integer, verdict jsonb, now_unix_ms bigint, of ringfence.operations DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF (attempt->>'deadline_ms')::bigint <= 0 THEN
        RAISE 'deadline_ms is %, but must be positive', attempt->>'deadline_ms' USING ERRCODE = 'RF400',
            DETAIL = ringfence.refusal('invalid_field', '{"field": "deadline_ms"}')::text;
    END IF;
    IF attempt->>'deadline_ms' IS NOT NULL AND current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- The caller may have made all constraints immediate, which would reject the record before `finish` can complete it.
    SET CONSTRAINTS ringfence.unfinished DEFERRED;
    IF times > 1 THEN
        UPDATE ringfence.operations SET state = 'running', run = claims->>'sub', lease = claims->>'lease',
            fence = (claims->>'fence')::bigint, begun = times, deadline_unix_ms = (verdict->>'deadline_unix_ms')::bigint,
            approval = verdict->>'approval'
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key = attempt->>'key';
        RETURN true;
    END IF;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, business_key, run,
        lease, fence, deadline_unix_ms, approval, state, outcome, reference, status, headers, body, without_answer,
        ended_unix_ms, account)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint',
        attempt->>'resource', attempt->>'action', attempt->>'business_key', claims->>'sub', claims->>'lease',
        (claims->>'fence')::bigint, (verdict->>'deadline_unix_ms')::bigint, verdict->>'approval',
        coalesce(of.state, 'running'), CASE WHEN of.key IS NULL THEN 'created' ELSE 'reused' END, of.reference,
        of.status, of.headers, of.body, of.without_answer, CASE WHEN of.key IS NOT NULL THEN now_unix_ms END, attempt->>'account')
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- Returns the verdict that replays a finished operation, or a rejection if its response is not stored or is past its retention.
-- `told_as` is the outcome to report: `replayed` or `reused`.
CREATE FUNCTION ringfence.told(operation ringfence.operations, told_as text, retention_ms bigint, now_unix_ms bigint)
RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN operation.without_answer = 'too_large' THEN
            ringfence.refusal('answer_too_large', jsonb_build_object('state', operation.state))
        WHEN operation.status IS NULL OR operation.ended_unix_ms + retention_ms <= now_unix_ms THEN
            ringfence.refusal('key_retired', jsonb_build_object('state', operation.state))
        ELSE jsonb_build_object('verdict', 'done', 'outcome', told_as, 'state', operation.state,
            'status', operation.status, 'headers', operation.headers, 'body', encode(operation.body, 'base64')) END
$$;

-- Returns the rejection for a write that is blocked by an operation that is in progress or has an unknown outcome.
CREATE FUNCTION ringfence.unresolved(operation ringfence.operations, now_unix_ms bigint) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN ringfence.state_at(operation, now_unix_ms) = 'unknown' THEN ringfence.refusal('outcome_unknown')
        ELSE ringfence.refusal('operation_in_progress',
            jsonb_build_object('left_ms', operation.deadline_unix_ms - now_unix_ms)) END
$$;

-- Returns the current state of an operation. An external effect that has no outcome by its deadline is `unknown`.
CREATE FUNCTION ringfence.state_at(operation ringfence.operations, now_unix_ms bigint) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN operation.state = 'running' AND operation.deadline_unix_ms <= now_unix_ms THEN 'unknown'
        ELSE operation.state END
$$;

-- Builds a `refused` verdict from an error code and further members.
CREATE FUNCTION ringfence.refusal(error text, more jsonb DEFAULT '{}') RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$ SELECT jsonb_build_object('verdict', 'refused', 'error', error) || more $$;

-- Returns the current time, from the attempt's `now_unix_ms` if it has one and otherwise from the server's clock.
CREATE FUNCTION ringfence.now_of(attempt jsonb) RETURNS bigint
LANGUAGE sql VOLATILE AS $$
    -- The caller read its clock before this statement started, so add the time since then, such as a wait for locks.
    SELECT coalesce(
        (attempt->>'now_unix_ms')::bigint
            + (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000)::bigint,
        (extract(epoch FROM clock_timestamp()) * 1000)::bigint)
$$;

-- Returns the ID of the advisory lock for an idempotency key. The lock makes a second copy of a request wait for the outcome of
-- the first. It is taken after the scope locks. Its name contains a line feed, which the name of a scope lock never does.
CREATE FUNCTION ringfence.lock_of_key(of_cluster text, of_tenant text, of_principal text, of_key text) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended(of_principal || E'\n' || of_key, hashtextextended(of_tenant, hashtextextended(of_cluster, 0)))
$$;

-- Converts the claims of a compact grant, which groups scopes under a common prefix, into one entry per scope. Returns other
-- claims unchanged.
CREATE FUNCTION ringfence.expand_grant(claims jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF claims ? 'scopes' AND NOT claims ? 'groups' THEN
        RETURN claims;
    END IF;
    RETURN (
        SELECT jsonb_set(claims - 'groups', '{scopes}', (claims->'scopes') || coalesce(
            jsonb_agg((parent - 'n') || jsonb_build_object('s', concat_ws('/', parent->>'s', nullif(name, '')))), '[]'))
        FROM jsonb_array_elements(claims->'groups') AS parent, jsonb_array_elements_text(parent->'n') AS name);
END $$;

-- Makes the advisory locks that this session holds last until the end of the transaction. A guard commits after its handler has returned,
-- so a handler that unlocks after its own commit would otherwise let the next holder in before its changes are visible.
--
-- A session gets a lock that it already holds at once, even if others are queued for it. `pg_locks` does not show a lock's level, so the
-- transaction's own locks are taken again too, which has no effect. A rollback to an earlier savepoint undoes this call.
CREATE FUNCTION ringfence.retain_advisory_locks() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- `objsubid` is 1 for a `bigint` key, whose halves are `classid` and `objid`, and 2 for a pair of integers.
    PERFORM CASE
        WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
        WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
        WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
        ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
    FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
END $$;


-- 3. Recording the outcome

-- Stores the state and response of an admitted write. `made` is the resource's new version, and `fields` is a JSON array of the
-- fields that changed. A null `of_status` means that the response is too large to store, unless the state is `unknown`.
--
-- An external effect is finished in a later transaction, and a retry may have taken over its record by then. The caller therefore
-- identifies its attempt by the verdict's `begun`, passed as `times`, and the verdict's `deadline_unix_ms`, added to `attempt`. The
-- number alone is not enough, because it starts at 1 again after `free`. Returns false and changes nothing if the record belongs
-- to another attempt or is already finished.
CREATE FUNCTION ringfence.finish(
    attempt jsonb, of_status integer, of_headers jsonb DEFAULT '[]', of_body bytea DEFAULT '',
    of_state text DEFAULT 'succeeded', of_reference text DEFAULT NULL, times integer DEFAULT NULL,
    made bigint DEFAULT NULL, fields jsonb DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    -- `|| ''` keeps the planner from searching `operations_unresolved`, which has an entry for every recent write.
    UPDATE ringfence.operations SET state = of_state, reference = coalesce(of_reference, reference),
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN fields END,
        status = of_status, headers = CASE WHEN of_status IS NOT NULL THEN of_headers END,
        body = CASE WHEN of_status IS NOT NULL THEN of_body END,
        without_answer = CASE WHEN of_status IS NULL AND of_state <> 'unknown' THEN 'too_large' END,
        ended_unix_ms = CASE WHEN of_state <> 'unknown' THEN ringfence.now_of(attempt) END
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

-- Deletes the record of an attempt that had no effect, so that its key can be used again. It identifies the attempt and returns
-- false as `finish` does.
CREATE FUNCTION ringfence.free(attempt jsonb, times integer DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM ringfence.end_write();
    END IF;
    DELETE FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

-- Inserts the finished record of a write that `enter` has deferred. The parameters are those of `finish`. Every failure is an error, so
-- the caller can send `COMMIT` without waiting for the result.
CREATE FUNCTION ringfence.complete(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    ignored := ringfence.insert_record(attempt, of_status, of_headers, of_body, of_state, made, fields);
    RETURN ringfence.abandon();
END $$;

-- Inserts the finished record of a write that has none yet, and returns true.
CREATE FUNCTION ringfence.insert_record(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, state, status,
        headers, body, without_answer, ended_unix_ms, changed_to, changed_fields, account)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint', attempt->>'resource',
        attempt->>'action', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, of_state, of_status, of_headers, of_body,
        CASE WHEN of_status IS NULL THEN 'too_large' END, ringfence.now_of(attempt), made, CASE WHEN made IS NOT NULL THEN fields END,
        attempt->>'account');
    RETURN true;
END $$;

-- Allows the transaction of a deferred write to commit. Raises an error if a rollback has undone `enter` and released its locks.
CREATE FUNCTION ringfence.abandon() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    unfinished refcursor := 'ringfence_unfinished';
BEGIN
    -- Either the cursor or the setting proves the admission, because a handler may run `CLOSE ALL` or `RESET ALL`.
    BEGIN
        CLOSE unfinished;
    EXCEPTION WHEN invalid_cursor_name THEN
        IF coalesce(current_setting('ringfence.deferred', true), '') = '' THEN
            RAISE 'the transaction that admitted the write has ended' USING ERRCODE = 'RF500';
        END IF;
    END;
    IF current_setting('ringfence.open_key', true) <> ''
        AND current_setting('ringfence.subject', true) = split_part(current_setting('ringfence.deferred', true), ' ', 3)
    THEN
        PERFORM ringfence.end_write();
    END IF;
    RETURN set_config('ringfence.deferred', '', true) = '';
END $$;

-- Records that a write which was rolled back may have had an effect outside its transaction. It admits nothing, because the next holder
-- needs the record most if the lease has been lost. Returns false if another attempt has taken the key or the business key since.
-- Other keys can still write to the resource, because a correct handler that had nothing to change leaves the same record.
CREATE FUNCTION ringfence.record_unknown(attempt jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    -- After a rollback to a savepoint, the write is still open.
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM ringfence.end_write();
    END IF;
    IF current_setting('ringfence.deferred', true) = concat_ws(' ', claims->>'iss', claims->>'tenant', attempt->>'resource') THEN
        PERFORM ringfence.abandon();
    END IF;

    PERFORM pg_advisory_xact_lock(ringfence.lock_of_key(claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key'));
    PERFORM ringfence.claim(attempt, 1, jsonb_build_object('approval', attempt #> '{approval,operation}'), ringfence.now_of(attempt));
    IF NOT ringfence.finish(attempt, NULL, of_state => 'unknown') THEN
        RETURN false;
    END IF;

    UPDATE ringfence.operations SET without_answer = 'rolled_back'
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
    RETURN true;
END $$;

-- Returns a JSON array of the fields that were changed after `version`, for the response to a write that expected that version.
-- It reads the latest 100 writes that reported their fields.
CREATE FUNCTION ringfence.changed_since(of_cluster text, of_tenant text, of_resource text, version bigint) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT coalesce(jsonb_agg(DISTINCT field), '[]') FROM (
        SELECT changed_fields FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
            AND changed_fields IS NOT NULL AND changed_to > version
        ORDER BY changed_to DESC LIMIT 100) AS latest, jsonb_array_elements_text(changed_fields) AS field
$$;

-- Evicts the responses of operations that ended before `then_unix_ms`, and returns their number. The records remain, so that a
-- late retry is rejected instead of executed again. Guards call this periodically, so it also compacts the change records.
CREATE FUNCTION ringfence.retire_before(of_cluster text, of_tenant text, then_unix_ms bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    retired bigint;
BEGIN
    UPDATE ringfence.operations SET status = NULL, headers = NULL, body = NULL, without_answer = 'retired'
    WHERE tenant = of_tenant AND status IS NOT NULL AND ended_unix_ms < then_unix_ms
        AND cluster = ANY (of_cluster || ARRAY(SELECT other FROM ringfence.other_clusters(of_cluster, of_tenant) WHERE is_adopted));
    GET DIAGNOSTICS retired = ROW_COUNT;
    PERFORM ringfence.compact_all() FROM ringfence.history WHERE has_protected_tables;
    RETURN retired;
END $$;


-- 4. Fencing
--
-- A write is stale if a conflicting mark on an overlapping scope is higher than its fence. That comparison must stay true until the
-- write commits, so it is protected by locks. They are advisory locks on hashed names, which work for a scope that has no row yet,
-- write nothing, and end with the transaction.
--
-- Each resource `a/b` has two locks. `a/b` protects the marks of `a/b` and `a/b/**`, and `a/b/` protects the marks of all scopes
-- below it. A transaction takes a shared lock on the marks that it compares, and an exclusive lock on the marks that it raises. Writes
-- under known grants therefore do not wait for each other, and a newer grant waits for the writes that it would make stale. Each scope of a
-- grant has its own lock mode, so a job that raises its private scope `ringfence-job/N` still shares its collections with other jobs.
--
-- Transactions that raise marks below `a/b` must exclude those that compare `a/b/**`, but not each other. The lock `a/b/` therefore has
-- 16 parts. A comparison shares all of them, and a raise takes any one exclusively.
--
-- To prevent deadlocks, all locks are taken in sorted order, and each at once in the strongest mode that will be needed. The locks with
-- parts come last, so that a transaction that waits for a busy resource occupies no part.
--
-- The mode is chosen before the wait, during which another transaction may raise the mark. A transaction that then no longer needs its
-- exclusive lock releases all that it has just taken, by rolling back a block, and starts again. Otherwise all waiters would write in turn.

-- Records a grant without admitting a write, so that older holders are rejected from now on. A service calls it for a read that
-- carries a grant, and after it has rolled back a write.
CREATE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.see(claims);
    PERFORM ringfence.notice_failover();
    PERFORM ringfence.notice_layouts() FROM ringfence.history WHERE is_only_row AND has_protected_tables;
END $$;

-- Raises the marks of all scopes of a grant, takes their locks, and checks the grant's fence. With `exclusively`, the locks are
-- exclusive even if no mark rises. Returns null if the grant is current, and otherwise what has superseded it:
--   {"kind": "life", "fence": 8}                                 The cluster has a newer incarnation.
--   {"kind": "grant", "scope": "a/b", "mode": "x", "fence": 8}   A conflicting lease has a higher fence.
--   {"kind": "end", "fence": 8}                                  The lease has ended.
--   {"kind": "end", "fence": 7, "duplicate": true}               Another lease has the same fence. 0.1.0 guards can decode this kind.
CREATE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_incarnation text := claims->>'inc';
    of_fence bigint := (claims->>'fence')::bigint;
    first_scope text := claims #>> '{scopes,0,s}';
    resource text;
    overlapping text[];
    is_new_incarnation boolean;
    newest ringfence.lives;
    entry record;
    marks record;
    conflicting record;
    highest_fence bigint := of_fence;
    superseded_by jsonb;
    ignored boolean;
BEGIN
    -- A newer incarnation replaces an older one, never the reverse. That makes all older grants stale, so it locks every scope.
    is_new_incarnation := NOT EXISTS (SELECT FROM ringfence.lives
        WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence));
    IF is_new_incarnation THEN
        BEGIN
            PERFORM ringfence.lock_scopes(of_cluster, of_tenant, '{}', true, true);
            IF EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence)) THEN
                RAISE 'another transaction has recorded the incarnation' USING ERRCODE = 'RF001';
            END IF;
        EXCEPTION WHEN SQLSTATE 'RF001' THEN
            is_new_incarnation := false;
        END;
    END IF;

    -- A grant with one exclusive scope whose mark is already high enough takes a shortcut. It gets the locks that `raise_marks` would
    -- take, so the full check below can follow without upgrading a lock.
    IF NOT is_new_incarnation AND jsonb_array_length(claims->'scopes') = 1 AND claims #>> '{scopes,0,m}' = 'x'
        AND EXISTS (SELECT FROM ringfence.marks
            WHERE scope = first_scope AND cluster = of_cluster AND tenant = of_tenant AND NOT is_announced AND exclusive >= of_fence)
    THEN
        ignored := ringfence.lock_scopes(of_cluster, of_tenant, ARRAY[first_scope], exclusively) IS NULL;
        resource := ringfence.resource_of(first_scope);
        overlapping := ringfence.covering(resource) || resource;
        IF EXISTS (SELECT FROM ringfence.current_holder(
            of_cluster, of_tenant, of_incarnation, claims->>'lease', of_fence, ARRAY[first_scope], overlapping))
        THEN
            IF first_scope = resource OR NOT ringfence.is_newer_below(
                of_cluster, of_tenant, of_fence, ARRAY[resource || '/'], ARRAY[resource || '0'], '{x}')
            THEN
                RETURN NULL;
            END IF;
        END IF;
    ELSIF NOT is_new_incarnation AND jsonb_array_length(claims->'scopes') = 1 AND claims #>> '{scopes,0,m}' = 'x' THEN
        -- The first write of such a grant does what `raise_marks` would, with a simpler query.
        ignored := ringfence.lock_scopes(of_cluster, of_tenant, ARRAY[first_scope], true) IS NULL;
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive) VALUES (of_cluster, of_tenant, first_scope, of_fence)
        ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive);
    ELSE
        PERFORM ringfence.raise_marks(of_cluster, of_tenant, claims->'scopes', of_fence, exclusively, is_new_incarnation);
    END IF;
    IF is_new_incarnation THEN
        INSERT INTO ringfence.lives AS known (cluster, incarnation, witness) VALUES (of_cluster, of_incarnation, of_fence)
        ON CONFLICT (cluster) DO UPDATE SET incarnation = excluded.incarnation, witness = excluded.witness
        WHERE known.incarnation <> excluded.incarnation AND known.witness <= excluded.witness;
        -- Each cluster has its own lock, so this one keeps two new clusters from missing each other.
        PERFORM FROM ringfence.history WHERE is_only_row AND NOT has_several_clusters FOR UPDATE;
        UPDATE ringfence.history SET has_several_clusters = true
        WHERE is_only_row AND NOT has_several_clusters AND EXISTS (SELECT FROM ringfence.lives WHERE cluster > '' AND cluster <> of_cluster);
    END IF;
    SELECT * INTO newest FROM ringfence.lives WHERE cluster = of_cluster;
    IF newest.incarnation <> of_incarnation THEN
        RETURN jsonb_build_object('kind', 'life', 'fence', newest.witness);
    END IF;

    -- Find the highest conflicting mark. A lease is granted as a whole, so one superseded scope makes the whole grant stale.
    FOR entry IN SELECT s, m FROM jsonb_to_recordset(claims->'scopes') AS scope (s text, m text) LOOP
        marks := ringfence.overlapping(of_cluster, of_tenant, entry.s);
        CONTINUE WHEN coalesce(greatest(marks.exclusive, marks.shared, marks.optimistic), 0) <= highest_fence;
        SELECT mark.fence, mark.mode INTO conflicting
        FROM (VALUES ('x', marks.exclusive), ('s', marks.shared), ('o', marks.optimistic)) AS mark (mode, fence)
        WHERE mark.fence > highest_fence AND (entry.m = 'x' OR entry.m <> mark.mode) ORDER BY mark.fence DESC LIMIT 1;
        IF FOUND THEN
            highest_fence := conflicting.fence;
            superseded_by := jsonb_build_object(
                'kind', 'grant', 'scope', entry.s, 'mode', conflicting.mode, 'fence', highest_fence);
        END IF;
    END LOOP;

    -- The end of a lease with an exclusive scope shows in the marks. The end of any other lease is in `ends`.
    IF superseded_by IS NULL AND NOT claims @> '{"scopes": [{"m": "x"}]}' THEN
        SELECT jsonb_build_object('kind', 'end', 'fence', fence) INTO superseded_by
        FROM ringfence.ends WHERE cluster = of_cluster AND lease = claims->>'lease' AND fence > of_fence;
    END IF;

    -- Bind the fence to this lease, unless another lease has presented it first or the grant may predate a failover.
    IF superseded_by IS NULL THEN
        INSERT INTO ringfence.fence_holders (cluster, tenant, fence, lease)
        SELECT of_cluster, of_tenant, of_fence, claims->>'lease'
        -- The margin of 5 s allows for a difference between the clocks of the cluster and the database.
        WHERE NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
            AND (coalesce((claims->>'iat')::numeric, 0) * 1000 < failover_unix_ms + 5000
                OR (timeline IS NOT NULL AND timeline <> ringfence.timeline())))
        ON CONFLICT DO NOTHING;
        SELECT jsonb_build_object('kind', 'end', 'fence', fence, 'duplicate', true) INTO superseded_by
        FROM ringfence.fence_holders
        WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease <> claims->>'lease';
    END IF;
    RETURN superseded_by;
END $$;

-- The shortcut for a repeated grant whose scopes are all exclusive. Returns a row if the grant is current and there is nothing to
-- record for it. `overlapping` is as in `pass`, so the caller checks the scopes below a subtree. The function returns a set so that
-- PostgreSQL inlines it into the caller's query.
--
-- A row implies that the full check in `see` would accept the grant and write nothing:
--   - The grant's incarnation is the newest one.
--   - The fence is bound to this lease.
--   - The array has one element for each overlapping scope with a higher mark, and one for each of the grant's scopes whose mark is
--     the fence. It matches only if there is none of the first kind and all of the second. Every mode conflicts with `x`.
--   - The end of a lease with an exclusive scope raises its marks, so `ends` does not apply.
--   - `reseed` and `notice_failover` delete the bindings of the leases that they reject.
--
-- The caller must hold the locks of `lock_scopes` before its query starts. A transaction that presents a newer grant or replaces
-- the incarnation holds a conflicting lock, so it has either ended before the query's snapshot or waits for the write. Nothing is
-- cached in a table or a session, so a rollback, a restore, a replica, a pooler or an older guard has nothing to invalidate.
CREATE FUNCTION ringfence.current_holder(
    of_cluster text, of_tenant text, of_incarnation text, of_lease text, of_fence bigint, scopes text[], overlapping text[]
) RETURNS SETOF boolean LANGUAGE sql STABLE AS $$
    SELECT true FROM ringfence.fence_holders
    WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
        AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_incarnation)
        AND array_fill(of_fence, ARRAY[cardinality(scopes)]) = ARRAY(
            SELECT greatest(exclusive, shared, optimistic) FROM ringfence.marks
            WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant
                AND (greatest(exclusive, shared, optimistic) > of_fence OR (exclusive = of_fence AND NOT is_announced AND scope = ANY (scopes))))
$$;

-- Locks the scopes of `entries`, such as `[{"s": "a/b", "m": "x", "fence": 7}]`, and raises the marks that `rising_scopes` names.
-- `of_fence` applies to entries without a fence. `exclusively` is as in `see`, and `entering` as in `lock_marks`.
CREATE FUNCTION ringfence.raise_marks(
    of_cluster text, of_tenant text, entries jsonb, of_fence bigint DEFAULT NULL, exclusively boolean DEFAULT false,
    entering boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    scopes text[] := ARRAY(SELECT s FROM jsonb_to_recordset(entries) AS entry (s text));
    -- This read needs no lock. Marks never fall, so one that is high enough stays so, and the others are raised under the lock.
    rising text[] := ringfence.rising_scopes(of_cluster, of_tenant, entries, of_fence, scopes);
    locked text[];
BEGIN
    LOOP
        IF rising = '{}' OR exclusively OR entering THEN
            PERFORM ringfence.lock_marks(of_cluster, of_tenant, scopes, CASE WHEN exclusively THEN scopes ELSE rising END, entering);
            EXIT;
        END IF;
        -- Each further round has fewer rising scopes.
        BEGIN
            locked := rising;
            PERFORM ringfence.lock_marks(of_cluster, of_tenant, scopes, locked, false);
            rising := ringfence.rising_scopes(of_cluster, of_tenant, entries, of_fence, locked);
            EXIT WHEN rising @> locked;
            RAISE 'another transaction has raised a mark' USING ERRCODE = 'RF001';
        EXCEPTION WHEN SQLSTATE 'RF001' THEN
            NULL;
        END;
    END LOOP;

    -- The other rows stay untouched, because their row locks would make the holders of a scope wait for each other.
    IF rising <> '{}' THEN
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive, shared, optimistic)
        SELECT of_cluster, of_tenant, s, coalesce(max(seen) FILTER (WHERE m = 'x'), 0),
            coalesce(max(seen) FILTER (WHERE m = 's'), 0), coalesce(max(seen) FILTER (WHERE m = 'o'), 0)
        FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint),
            LATERAL (SELECT coalesce(fence, of_fence) AS seen) AS known
        WHERE s = ANY (rising) GROUP BY s
        ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive),
            shared = greatest(mark.shared, excluded.shared), optimistic = greatest(mark.optimistic, excluded.optimistic);
    END IF;
END $$;

-- Returns those of the `candidates` whose mark must rise for their entry. The other parameters are those of `raise_marks`.
CREATE FUNCTION ringfence.rising_scopes(of_cluster text, of_tenant text, entries jsonb, of_fence bigint, candidates text[]) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT entry.s FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint)
        LEFT JOIN LATERAL ringfence.marks_at(of_cluster, of_tenant, ARRAY[entry.s]) AS mark ON NOT is_announced
        WHERE entry.s = ANY (candidates) AND CASE
            WHEN CASE entry.m WHEN 'x' THEN exclusive WHEN 's' THEN shared ELSE optimistic END >= coalesce(entry.fence, of_fence) THEN false
            ELSE entry.m = 'x' OR NOT ringfence.joins_holders(of_cluster, of_tenant, entry.s, entry.m, coalesce(entry.fence, of_fence)) END);
END $$;

-- Returns whether a shared or optimistic lease can write beside the current holders without raising a mark, and so without waiting for
-- them. Its announcement already rejects older grants, so only their writes in progress remain. Such a write either raises its own mark,
-- under an exclusive lock for which this lease waits, or relies on a committed mark, which this function sees. So it is enough that there
-- is no conflicting mark, or that a later holder in this lease's mode has waited for the writes under it.
CREATE FUNCTION ringfence.joins_holders(of_cluster text, of_tenant text, of_scope text, mode text, of_fence bigint) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    announced bigint;
    presented bigint;
    highest record;
    conflicting bigint;
BEGIN
    SELECT max(fence) FILTER (WHERE is_announced), max(fence) FILTER (WHERE NOT is_announced) INTO announced, presented
    FROM ringfence.marks_at(of_cluster, of_tenant, ARRAY[of_scope]),
        LATERAL (SELECT CASE mode WHEN 's' THEN shared ELSE optimistic END AS fence) AS own;
    IF coalesce(announced, 0) < of_fence THEN
        RETURN false;
    END IF;
    highest := ringfence.overlapping(of_cluster, of_tenant, of_scope);
    conflicting := greatest(highest.exclusive, CASE mode WHEN 's' THEN highest.optimistic ELSE highest.shared END);
    IF conflicting = 0 OR presented > conflicting THEN
        RETURN true;
    END IF;
    -- A fence is bound only after its lease has waited once, so a late grant that was rejected does not make the lease wait again.
    RETURN EXISTS (SELECT FROM ringfence.fence_holders WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant);
END $$;

-- Returns whether a scope is the one by which the attempts of an optimistic job supersede each other.
CREATE FUNCTION ringfence.is_private(scope text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT scope COLLATE "C" ~ '^ringfence-job/[0-9]+$'
$$;

-- Takes a lock such as `a/b/`: one of its parts exclusively, or all of them shared.
CREATE FUNCTION ringfence.lock_below(lock_id bigint, rising boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF NOT rising THEN
        FOR part IN 0..15 LOOP
            ignored := pg_advisory_xact_lock_shared(lock_id # part) IS NULL;
        END LOOP;
        RETURN;
    END IF;
    -- PostgreSQL cannot wait for the first of several locks, and any one part may belong to a slow write. So this polls for about
    -- 0.1 s before it joins a queue, where comparisons cannot overtake it and `lock_timeout` applies.
    FOR pause_ms IN 1..14 LOOP
        FOR part IN 0..15 LOOP
            IF pg_try_advisory_xact_lock(lock_id # part) THEN
                RETURN;
            END IF;
        END LOOP;
        PERFORM pg_sleep(pause_ms / 1000.0);
    END LOOP;
    PERFORM pg_advisory_xact_lock(lock_id # (pg_backend_pid() % 16));
END $$;

-- Takes the locks that protect a comparison with the marks of `scopes`, and the exclusive locks that are needed to raise those among them
-- that are in `rising`. With `entering` (a new incarnation), it takes one exclusive lock for the whole cluster instead.
--
-- PostgreSQL's lock table has a fixed size. A call with over 32 scopes for which `reserve_locks` has no room therefore locks the top-level
-- subtrees that contain them, or the whole cluster if there are over 4 of those.
CREATE FUNCTION ringfence.lock_marks(of_cluster text, of_tenant text, scopes text[], rising text[], entering boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    cluster_lock bigint := hashtextextended(of_cluster, 0);
    tenant_seed bigint := hashtextextended(of_tenant, cluster_lock);
    lock_names text[] := '{}';
    exclusive_names text[] := '{}';
    scope text;
    is_rising boolean;
    segment text;
    prefix text;
    lock_name text;
    ignored boolean;
BEGIN
    -- Unless the service has its own limit, a long wait ends with SQLSTATE 55P03, which guards report as `busy`.
    IF current_setting('lock_timeout') = '0' THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    -- If the service's host dies, its locks are released without a wait for the TCP connection to time out.
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        ignored := set_config('idle_in_transaction_session_timeout', '10s', true) IS NULL;
    END IF;
    IF entering THEN
        PERFORM pg_advisory_xact_lock(cluster_lock);
        RETURN;
    END IF;

    -- Comparing `a/b` needs `a` and `a/b`, and comparing `a/b/**` also needs `a/b/`. Raising either needs `a/` and `a/b` exclusively.
    FOREACH scope IN ARRAY scopes LOOP
        is_rising := scope = ANY (rising);
        prefix := NULL;
        FOREACH segment IN ARRAY string_to_array(ringfence.resource_of(scope), '/') LOOP
            -- The cluster grants no subtree of private scopes, so no write compares one, and the 16 parts need not limit the jobs.
            IF is_rising AND prefix IS NOT NULL AND NOT ringfence.is_private(scope) THEN
                exclusive_names := exclusive_names || (prefix || '/');
            END IF;
            prefix := concat_ws('/', prefix, segment);
            lock_names := lock_names || prefix;
        END LOOP;
        IF right(scope, 3) = '/**' THEN
            lock_names := lock_names || (prefix || '/');
        END IF;
        IF is_rising THEN
            exclusive_names := exclusive_names || prefix;
        END IF;
    END LOOP;

    -- The shared locks of a single scope are already sorted.
    IF rising <> '{}' OR cardinality(scopes) > 1 THEN
        lock_names := ARRAY(SELECT name FROM unnest(lock_names || exclusive_names) AS name
            GROUP BY name ORDER BY right(name, 1) = '/', name COLLATE "C");
    END IF;

    IF cardinality(scopes) > 32 THEN
        IF NOT ringfence.reserve_locks((
            SELECT sum(CASE WHEN right(name, 1) = '/' AND name <> ALL (exclusive_names) THEN 16 ELSE 1 END) FROM unnest(lock_names) AS name))
        THEN
            scopes := ringfence.top_level_scopes(scopes);
            PERFORM ringfence.lock_marks(of_cluster, of_tenant, scopes, ringfence.top_level_scopes(rising),
                cardinality(scopes) > 4 + (SELECT bool_or(ringfence.is_private(name))::integer FROM unnest(scopes) AS name));
            RETURN;
        END IF;
    END IF;

    ignored := pg_advisory_xact_lock_shared(cluster_lock) IS NULL;
    FOREACH lock_name IN ARRAY lock_names LOOP
        IF right(lock_name, 1) = '/' THEN
            -- The scopes of a grant do not overlap, so it never needs this lock in both modes.
            ignored := ringfence.lock_below(hashtextextended(lock_name, tenant_seed), lock_name = ANY (exclusive_names)) IS NULL;
        ELSIF lock_name = ANY (exclusive_names) THEN
            ignored := pg_advisory_xact_lock(hashtextextended(lock_name, tenant_seed)) IS NULL;
        ELSE
            ignored := pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) IS NULL;
        END IF;
    END LOOP;
END $$;

-- Calls `lock_marks` for scopes of which all or none rise.
CREATE FUNCTION ringfence.lock_scopes(
    of_cluster text, of_tenant text, scopes text[], rising boolean, entering boolean DEFAULT false
) RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.lock_marks(of_cluster, of_tenant, scopes, CASE WHEN rising THEN scopes ELSE '{}' END, entering)
$$;

-- Reserves entries of PostgreSQL's lock table until the end of the transaction, or returns false without waiting. Large grants may use
-- three quarters of the entries that the table has for client connections. Each slot, a lock itself, stands for those of one connection.
CREATE FUNCTION ringfence.reserve_locks(entries bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    missing bigint := entries;
BEGIN
    -- A transaction that holds the locks of whole subtrees must not add those of their scopes, which come earlier in the order.
    IF current_setting('ringfence.lacks_room', true) = 'on' THEN
        RETURN false;
    END IF;
    FOR slot IN 1..current_setting('max_connections')::integer * 3 / 4 LOOP
        IF pg_try_advisory_xact_lock(hashtextextended('ringfence.slot ' || slot, 0)) THEN
            missing := missing - current_setting('max_locks_per_transaction')::integer;
        END IF;
        IF missing <= 0 THEN
            RETURN true;
        END IF;
    END LOOP;
    RAISE 'too few slots are free' USING ERRCODE = 'RF001';
EXCEPTION WHEN SQLSTATE 'RF001' THEN
    PERFORM set_config('ringfence.lacks_room', 'on', true);
    RETURN false;
END $$;

-- Returns the top-level subtrees that contain the scopes. A private scope stays as it is, because its subtree has those of all jobs.
CREATE FUNCTION ringfence.top_level_scopes(scopes text[]) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT DISTINCT CASE WHEN ringfence.is_private(name) THEN name ELSE split_part(name, '/', 1) || '/**' END
        FROM unnest(scopes) AS name)
$$;

-- Returns the highest mark of each mode among the scopes that overlap `of_scope`. These are its resource, the subtrees that cover
-- that resource and, if `of_scope` is a subtree, all scopes below it. `0` is the character after `/`, so it ends their range.
CREATE FUNCTION ringfence.overlapping(
    of_cluster text, of_tenant text, of_scope text, OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    resource text := ringfence.resource_of(of_scope);
    above text[] := ringfence.covering(resource) || ARRAY[resource, '**'];
BEGIN
    SELECT max(mark.exclusive), max(mark.shared), max(mark.optimistic) INTO exclusive, shared, optimistic
    FROM ringfence.marks_at(of_cluster, of_tenant, above) AS mark;
    IF of_scope <> resource THEN
        SELECT greatest(overlapping.exclusive, max(mark.exclusive)), greatest(overlapping.shared, max(mark.shared)),
            greatest(overlapping.optimistic, max(mark.optimistic))
        INTO exclusive, shared, optimistic
        FROM ringfence.marks AS mark
        WHERE mark.cluster = of_cluster AND mark.tenant = of_tenant
            AND mark.scope >= resource || '/' AND mark.scope < resource || '0';
    END IF;
END $$;

-- Returns the marks of the given scopes. `OFFSET 0` forces one index lookup per scope. Without it, a plan that was cached while the
-- table was small would keep reading all marks of the tenant.
CREATE FUNCTION ringfence.marks_at(of_cluster text, of_tenant text, scopes text[]) RETURNS SETOF ringfence.marks
LANGUAGE sql STABLE AS $$
    SELECT mark.* FROM unnest(scopes) AS name, LATERAL (
        SELECT * FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND scope = name OFFSET 0) AS mark
$$;

-- Returns the subtrees that cover a resource: `a/**` and `a/b/**` for `a/b`.
CREATE FUNCTION ringfence.covering(resource text) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    above text := '';
    segment text;
    scopes text[] := '{}';
BEGIN
    FOREACH segment IN ARRAY string_to_array(resource, '/') LOOP
        above := above || segment || '/';
        scopes := scopes || (above || '**');
    END LOOP;
    RETURN scopes;
END $$;

-- Returns the resource of a scope: `a/b` for both `a/b` and `a/b/**`.
CREATE FUNCTION ringfence.resource_of(scope text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN right(scope, 3) = '/**' THEN left(scope, -3) ELSE scope END
$$;


-- 5. Events from the cluster
--
-- A service that follows `/v1/fences?withdrawals=true` passes its items to these functions. A revoked lease or withdrawn approval is
-- then rejected before its signed token expires.

-- Records granted and ended leases, given as `[{"lease", "fence", "scopes": [{"s", "m"}], "ended", "end_fence"}]`. Each lease raises
-- the marks of its scopes. If it ended other than by a release, its exclusive marks rise to `end_fence`, which rejects its own grants.
-- Such a lease without an exclusive scope is kept in `ends` for two hours, which is longer than any grant is valid.
--
-- This takes none of the locks of a write, so a slow write delays no revocation. The next holder waits for that write instead.
CREATE FUNCTION ringfence.learn(of_cluster text, of_tenant text, events jsonb, now_unix_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    -- Other replicas of the service update the same rows, and the host of one may die in its transaction.
    IF current_setting('lock_timeout') = '0' THEN
        PERFORM set_config('lock_timeout', '3s', true);
    END IF;
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        PERFORM set_config('idle_in_transaction_session_timeout', '10s', true);
    END IF;
    -- The sooner a failover is noticed, the more leases have been renewed by the time of their next write.
    PERFORM ringfence.notice_failover();
    INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive, shared, optimistic, is_announced)
    SELECT of_cluster, of_tenant, s,
        coalesce(max(greatest(fence, CASE WHEN ended <> 'released' THEN end_fence END)) FILTER (WHERE m = 'x'), 0),
        coalesce(max(fence) FILTER (WHERE m = 's'), 0), coalesce(max(fence) FILTER (WHERE m = 'o'), 0), true
    FROM jsonb_to_recordset(events) AS event (fence bigint, scopes jsonb, ended text, end_fence bigint),
        jsonb_to_recordset(scopes) AS entry (s text, m text)
    GROUP BY s ORDER BY s
    ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive),
        shared = greatest(mark.shared, excluded.shared), optimistic = greatest(mark.optimistic, excluded.optimistic)
    WHERE excluded.exclusive > mark.exclusive OR excluded.shared > mark.shared OR excluded.optimistic > mark.optimistic;
    DELETE FROM ringfence.ends WHERE until_unix_ms <= now_unix_ms;
    INSERT INTO ringfence.ends AS known (cluster, lease, fence, until_unix_ms)
    SELECT of_cluster, event->>'lease', max((event->>'end_fence')::bigint), now_unix_ms + 2 * 3600000
    FROM jsonb_array_elements(events) AS event
    WHERE event->>'ended' <> 'released' AND event->>'end_fence' IS NOT NULL
        AND NOT EXISTS (SELECT FROM jsonb_array_elements(event->'scopes') AS scope WHERE scope->>'m' = 'x')
    GROUP BY event->>'lease' ORDER BY event->>'lease'
    ON CONFLICT (cluster, lease) DO UPDATE SET
        fence = excluded.fence, until_unix_ms = greatest(known.until_unix_ms, excluded.until_unix_ms);
END $$;

-- Records the items that have a `withdrawn` member, and deletes the withdrawals that are no longer needed.
CREATE FUNCTION ringfence.withdraw(of_cluster text, events jsonb, now_unix_ms bigint) RETURNS void LANGUAGE sql AS $$
    DELETE FROM ringfence.withdrawals WHERE until_unix_ms <= now_unix_ms;
    INSERT INTO ringfence.withdrawals (cluster, approval, until_unix_ms)
    SELECT of_cluster, withdrawn, until_unix_ms FROM jsonb_to_recordset(events) AS event (withdrawn text, until_unix_ms bigint)
    WHERE withdrawn IS NOT NULL ORDER BY withdrawn
    ON CONFLICT DO NOTHING;
$$;


-- 6. The fast path of the Rust guard
--
-- Most writes use a grant that the database has already seen, and nothing conflicts with them. `pass` confirms that with far fewer
-- queries than `judge` needs. The Rust guard makes the checks that need no database, and computes the arrays below, in
-- src/store/postgres/fast_path.rs. It also inserts the finished record itself after the write.

-- Takes the locks that `judge` would take, and returns true if the write can proceed without raising a mark. Otherwise it raises
-- `RF001`, which is not a rejection: the caller rolls back to release the locks, and then calls `judge`. This function does not
-- check whether the key has been used. If it has, the caller's insert of the record fails.
--   of_life           The grant's incarnation.
--   of_lease          The grant's lease. 0.1.0 guards pass null for a grant with an exclusive scope, and get the full check.
--   locks             The sorted names of the scope locks.
--   scopes            The grant's scopes.
--   overlapping       The scopes that overlap them, except for those below a subtree.
--   shared_only       The members of `overlapping` that overlap only shared entries, so that their shared marks do not conflict.
--   optimistic_only   The same for optimistic entries and marks.
--   low, high, modes  For each subtree in the grant, the range of the scopes below it, and its mode.
CREATE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    cluster_lock bigint := hashtextextended(of_cluster, 0);
    tenant_seed bigint := hashtextextended(of_tenant, cluster_lock);
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    -- Changes to protected tables are checked against the attempt, which only `judge_at_once` has.
    lacks_attempt boolean := current_setting('ringfence.has_attempt', true) IS DISTINCT FROM 'on';
    lock_name text;
    can_pass boolean;
    ignored boolean;
BEGIN
    -- The same default timeouts as in `lock_scopes`.
    IF has_no_timeout THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        ignored := set_config('idle_in_transaction_session_timeout', '10s', true) IS NULL;
    END IF;
    ignored := pg_advisory_xact_lock_shared(cluster_lock) IS NULL;
    FOREACH lock_name IN ARRAY locks LOOP
        ignored := CASE WHEN right(lock_name, 1) <> '/' THEN pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) END IS NULL;
    END LOOP;
    IF cardinality(low) > 0 THEN
        FOREACH lock_name IN ARRAY locks LOOP
            ignored := CASE WHEN right(lock_name, 1) = '/' THEN ringfence.lock_below(hashtextextended(lock_name, tenant_seed), false) END IS NULL;
        END LOOP;
    END IF;
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;

    -- These queries start after the locks are held, so they see what was committed during the wait. PostgreSQL initializes every
    -- scan of a query, even one that it skips, so a grant with only exclusive scopes has a smaller query of its own.
    IF of_lease IS NOT NULL AND shared_only = '{}' AND optimistic_only = '{}' THEN
        can_pass := EXISTS (SELECT FROM ringfence.current_holder(of_cluster, of_tenant, of_life, of_lease, of_fence, scopes, overlapping))
            AND NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
                AND ((has_protected_tables AND lacks_attempt) OR ((has_several_clusters OR timeline IS NOT NULL)
                    AND ringfence.needs_full_check(of_cluster, of_tenant, of_principal, of_key, of_resource, timeline))))
            -- No external effect blocks the resource.
            AND NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
    ELSE
        can_pass := EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_life)
            AND NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
                AND ((has_protected_tables AND lacks_attempt) OR ((has_several_clusters OR timeline IS NOT NULL)
                    AND ringfence.needs_full_check(of_cluster, of_tenant, of_principal, of_key, of_resource, timeline))))
            AND NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
            AND (
                -- No conflicting mark is higher than the fence.
                SELECT bool_and(exclusive <= of_fence AND (shared <= of_fence OR scope = ANY (shared_only))
                        AND (optimistic <= of_fence OR scope = ANY (optimistic_only)))
                    -- The marks of all of the grant's own scopes have already been raised.
                    AND cardinality(scopes) = count(DISTINCT scope) FILTER (WHERE scope = ANY (scopes) AND of_fence <= CASE
                        WHEN scope = ANY (shared_only) THEN shared WHEN scope = ANY (optimistic_only) THEN optimistic
                        WHEN NOT is_announced THEN exclusive END)
                FROM ringfence.marks WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant)
            -- The fence is bound to this lease, and the lease has not ended.
            AND EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
                    AND NOT EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence));
    END IF;
    -- No scope below one of the grant's subtrees has a newer holder.
    IF can_pass AND (cardinality(low) = 0 OR NOT ringfence.is_newer_below(of_cluster, of_tenant, of_fence, low, high, modes)) THEN
        ignored := set_config('ringfence.admitted',
            concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
        -- The service's own statements wait for locks while the guard's are held, so they get a shorter timeout.
        IF has_no_timeout THEN
            ignored := set_config('lock_timeout', '1s', true) IS NULL;
        END IF;
        RETURN true;
    END IF;
    RAISE 'the fast path cannot admit this write; call ringfence.judge' USING ERRCODE = 'RF001';
END $$;

-- Tries `pass` and falls back to `judge`, in one round trip. Returns null if the fast path has admitted the write, and otherwise the
-- verdict of `judge`. `locks` is null if the caller knows that the fast path does not apply. `sent_with_begin` means that the caller
-- sent this call without waiting for the result of its `BEGIN`, which also sets `ringfence.begun`.
CREATE FUNCTION ringfence.judge_at_once(
    attempt text, of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text,
    of_key text, of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[], sent_with_begin boolean
) RETURNS jsonb LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    -- The first write of a grant has marks to raise, so it skips the fast path instead of waiting for locks that it cannot use.
    use_fast_path boolean := locks IS NOT NULL AND current_setting('transaction_isolation') = 'read committed'
        AND EXISTS (SELECT FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND scope = scopes[1]
            AND (NOT is_announced OR shared_only <> '{}' OR optimistic_only <> '{}')
            AND of_fence <= greatest(exclusive, shared, optimistic));
    tries integer := 1;
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    verdict jsonb;
    is_tracked boolean;
    ignored boolean;
BEGIN
    IF has_no_timeout THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    -- If the `BEGIN` was canceled, this call would commit by itself and leave a record that is never finished.
    IF sent_with_begin AND coalesce(current_setting('ringfence.begun', true), '') <> 'on' THEN
        RAISE 'the transaction was not begun' USING ERRCODE = 'no_active_sql_transaction';
    END IF;
    LOOP
        -- An error in this block releases the locks that the block took. That matters before `judge` takes exclusive locks: two
        -- transactions that each upgrade a shared lock would deadlock.
        BEGIN
            IF NOT use_fast_path THEN
                verdict := ringfence.judge(attempt::jsonb);
                EXIT;
            END IF;
            ignored := set_config('ringfence.has_attempt', 'on', true) IS NULL;
            ignored := ringfence.pass(of_cluster, of_tenant, of_life, of_lease, of_fence, of_principal, of_key, of_resource,
                locks, scopes, overlapping, shared_only, optimistic_only, low, high, modes);
            -- The key's lock is held now, so this sees a copy of the request that committed during the wait.
            SELECT has_protected_tables INTO is_tracked FROM ringfence.history WHERE is_only_row AND NOT EXISTS (
                SELECT FROM ringfence.operations WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key);
            EXIT WHEN FOUND;
            RAISE 'the key was used before' USING ERRCODE = 'RF001';
        EXCEPTION
            WHEN SQLSTATE 'RF001' THEN
                use_fast_path := false;
            WHEN deadlock_detected THEN
                -- The guard's locks cannot deadlock with each other, but they can with locks that the service takes.
                tries := tries + 1;
                IF tries > 3 THEN
                    RAISE;
                END IF;
        END;
    END LOOP;
    IF is_tracked THEN
        verdict := ringfence.track_passed(attempt::jsonb);
    END IF;
    -- A write to a protected resource already has a shorter timeout.
    IF has_no_timeout AND current_setting('lock_timeout') = '3s' THEN
        ignored := set_config('lock_timeout', '1s', true) IS NULL;
    END IF;
    RETURN verdict;
END $$;

-- Completes the fast path in a database with protected tables. Returns a rejection, a `passed` verdict with the members of
-- `compare_version`, or null for a guard that does not send `compare`.
CREATE FUNCTION ringfence.track_passed(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    protection jsonb := ringfence.compare_version(attempt);
    ignored boolean;
BEGIN
    IF protection->>'verdict' = 'refused' THEN
        RETURN protection;
    END IF;
    ignored := ringfence.resume(attempt, protection);
    RETURN CASE WHEN attempt->'compare' = 'true' THEN protection || '{"verdict": "passed"}' END;
END $$;

-- Returns whether a scope in one of the ranges has a conflicting mark above the fence. The parameters are those of `pass`.
CREATE FUNCTION ringfence.is_newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM unnest(low, high, modes) AS below (low, high, mode)
        JOIN ringfence.marks AS mark
            ON cluster = of_cluster AND tenant = of_tenant AND scope >= below.low AND scope < below.high
        WHERE exclusive > of_fence OR (shared > of_fence AND mode <> 's') OR (optimistic > of_fence AND mode <> 'o'));
END $$;

-- Finishes the record that `judge` inserted in this transaction. Unlike `finish`, it raises an error if there is no such record, so
-- the caller can send `COMMIT` without waiting for the result.
CREATE FUNCTION ringfence.keep(
    of_cluster text, of_tenant text, of_principal text, of_key text, of_state text, of_reference text, of_status integer,
    of_headers jsonb, of_body bytea, of_ended_unix_ms bigint, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
BEGIN
    UPDATE ringfence.operations SET state = of_state, reference = of_reference, status = of_status, headers = of_headers,
        body = of_body, without_answer = CASE WHEN of_status IS NULL THEN 'too_large' END, ended_unix_ms = of_ended_unix_ms,
        changed_to = made, changed_fields = fields
    WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key AND state = 'running';
    IF NOT FOUND THEN
        RAISE 'no operation is running under this idempotency key' USING ERRCODE = 'RF500';
    END IF;
    RETURN true;
END $$;

-- Returns whether a lease is listed in `ends`. No guard or function calls it.
CREATE FUNCTION ringfence.is_over(of_cluster text, of_lease text, of_fence bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence);
END $$;


-- 7. Restores, failovers and other clusters

-- Returns the version that follows `current`, which is null for a new row. A service counts its versions with this function, so that
-- it issues none again that a restore has lost.
CREATE FUNCTION ringfence.next_version(current bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN greatest(current, (SELECT version_floor FROM ringfence.history WHERE is_only_row), 0) + 1;
END $$;

-- Raises the version floor past the versions that may have been lost, and returns it.
--
-- The fixed step covers 2^20 lost writes of each row. A restore can also lose an earlier call of this function, and the random step
-- keeps the two from continuing at the same number. Very large versions are not counters, and would overflow a 32-bit column.
CREATE FUNCTION ringfence.skip_versions() RETURNS bigint LANGUAGE sql SET enable_seqscan = on AS $$
    UPDATE ringfence.history SET version_floor = (1 << 20) + floor(random() * (1 << 22)) + greatest(version_floor,
        (SELECT max(changed_to) FROM ringfence.operations WHERE changed_to < version_floor + (1 << 30)))
    WHERE is_only_row RETURNING version_floor
$$;

-- Lists the service's tables. Each age is the number of transactions since the table was created, because ALTER TABLE does not touch
-- the catalog row of a system column.
CREATE FUNCTION ringfence.service_tables() RETURNS TABLE (relation regclass, is_public boolean, table_age integer)
LANGUAGE sql STABLE AS $$
    SELECT pg_class.oid::regclass, nspname = 'public', age(pg_attribute.xmin)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace JOIN pg_attribute ON attrelid = pg_class.oid AND attname = 'ctid'
    WHERE relkind = 'r' AND nspname !~ '^pg_' AND nspname NOT IN ('ringfence', 'information_schema')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = pg_class.oid AND deptype = 'e')
$$;

-- Returns whether a table has rows that are older than its primary key, which is the order in which a dump restores them. The result
-- is null if the table has rows, but has no primary key or cannot be read in full.
CREATE FUNCTION ringfence.has_restored_rows(relation regclass) RETURNS boolean LANGUAGE plpgsql SET row_security = off AS $$
DECLARE
    key_age integer;
    key_command bigint;
    is_restored boolean;
BEGIN
    IF pg_relation_size(relation) = 0 THEN
        RETURN false;
    END IF;
    SELECT age(xmin), cmin::text::bigint INTO key_age, key_command FROM pg_constraint WHERE conrelid = relation AND contype = 'p';
    EXECUTE format('SELECT count(*) > 0 AND bool_or(row_age > $1 OR (row_age = $1 AND command < $2)) '
        'FROM (SELECT age(xmin) AS row_age, cmin::text::bigint AS command FROM ONLY %s LIMIT 1000) AS sample', relation)
    INTO is_restored USING key_age, key_command;
    RETURN is_restored;
EXCEPTION WHEN insufficient_privilege THEN
    RETURN NULL;
END $$;

-- Returns a table that was restored into a database in which the guard's tables are new, or null.
CREATE FUNCTION ringfence.restored_without_records() RETURNS regclass LANGUAGE plpgsql AS $$
DECLARE
    installed ringfence.installation;
    has_records boolean := EXISTS (SELECT FROM ringfence.operations);
    candidate regclass;
BEGIN
    SELECT * INTO installed FROM ringfence.installation WHERE is_only_row;
    IF installed.accepts_partial_restore THEN
        RETURN NULL;
    END IF;

    -- The guard's tables came from a dump too. A dump creates all tables before any index, and the migrations do not.
    IF 'ringfence.lives_pkey'::regclass::oid > 'ringfence.operations'::regclass::oid THEN
        RETURN NULL;
    END IF;

    -- A replica has all schemas, and so has a disk snapshot, which looks like a restart.
    IF installed.timeline <> ringfence.server_timeline()
        OR (has_records AND installed.server_start IS DISTINCT FROM pg_postmaster_start_time())
    THEN
        RETURN NULL;
    END IF;

    -- If the rows give no evidence, a table counts only if it is older than an unused guard.
    FOR candidate IN SELECT relation FROM ringfence.service_tables() ORDER BY relation LOOP
        IF coalesce(ringfence.has_restored_rows(candidate), NOT has_records AND candidate::oid < 'ringfence.operations'::regclass::oid) THEN
            RETURN candidate;
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns whether all tables of the service, or all in `public`, were created after the guard's last record.
CREATE FUNCTION ringfence.records_outlived_tables() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    guard_age integer;
BEGIN
    -- Evicting a response makes an old record look new. An age is negative if the transaction IDs have wrapped around since.
    SELECT coalesce(min(age(xmin)) FILTER (WHERE without_answer IS DISTINCT FROM 'retired'), min(age(xmin))) INTO guard_age
    FROM ringfence.operations WHERE age(xmin) >= 0;
    IF guard_age IS NULL THEN
        RETURN false;
    END IF;

    -- pg_upgrade keeps the rows and creates all tables again, followed by their keys.
    guard_age := least(guard_age,
        (SELECT age(xmin) FROM pg_constraint WHERE conrelid = 'ringfence.operations'::regclass AND contype = 'p' AND age(xmin) >= 0),
        (SELECT age(xmin) FROM ringfence.installation WHERE accepts_partial_restore AND age(xmin) >= 0));
    RETURN (SELECT coalesce(bool_and(is_newer) FILTER (WHERE is_public), bool_and(is_newer), false)
        FROM (SELECT is_public, table_age >= 0 AND table_age < guard_age AS is_newer FROM ringfence.service_tables()) AS compared);
END $$;

-- Fails if the service's tables were restored without the guard's, as from `pg_dump -n public`.
CREATE FUNCTION ringfence.reject_partial_restore() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    restored regclass;
    remedy text := 'restore the schema ringfence from the same backup, or stop all retries of earlier writes and run '
        '`SELECT ringfence.accept_partial_restore()`; then reseed again';
BEGIN
    IF ringfence.records_outlived_tables() THEN
        RAISE 'the service''s tables are newer than the guard''s records, so the retry of a lost write would be skipped; %', remedy
            USING ERRCODE = 'RF500';
    END IF;
    restored := ringfence.restored_without_records();
    IF restored IS NOT NULL THEN
        RAISE 'the table % seems to have been restored without the guard''s records, so a retried write would run twice; %', restored, remedy
            USING ERRCODE = 'RF500';
    END IF;
END $$;

-- Lets `reseed` continue with the tables as they are. The age of the updated row limits this to the restores so far.
CREATE FUNCTION ringfence.accept_partial_restore() RETURNS void LANGUAGE sql AS $$
    UPDATE ringfence.installation SET accepts_partial_restore = true WHERE is_only_row
$$;

-- Protects a restored database. `claims` are those of a lease that was acquired after the restore, and all earlier grants of its
-- tenant are rejected. `scopes` limits that, unless they cover none of the resources that have been written. Returns a report.
CREATE FUNCTION ringfence.reseed(claims jsonb, scopes text[] DEFAULT '{**}') RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_fence bigint := (claims->>'fence')::bigint;
    previous_fence bigint;
    resources bigint;
    uncovered bigint;
BEGIN
    PERFORM ringfence.lock_scopes(of_cluster, of_tenant, '{}', true, true);
    PERFORM ringfence.reject_partial_restore();
    SELECT max(greatest(exclusive, shared, optimistic)) INTO previous_fence
    FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND NOT is_announced;
    SELECT count(*), count(*) FILTER (WHERE NOT coalesce('**' = ANY (scopes) OR scopes && (ringfence.covering(resource) || resource), false))
    INTO resources, uncovered
    FROM (SELECT DISTINCT resource FROM ringfence.operations WHERE cluster = of_cluster AND tenant = of_tenant) AS written;
    IF uncovered = resources THEN
        scopes := '{**}';
        uncovered := 0;
    END IF;
    PERFORM ringfence.observe(claims);
    PERFORM ringfence.learn(of_cluster, of_tenant, jsonb_build_array(jsonb_build_object('fence', of_fence,
        'scopes', (SELECT jsonb_agg(jsonb_build_object('s', scope, 'm', 'x')) FROM unnest(scopes) AS scope))), 0);
    DELETE FROM ringfence.fence_holders WHERE cluster = of_cluster AND tenant = of_tenant AND fence < of_fence AND '**' = ANY (scopes);
    RETURN jsonb_build_object('fence', of_fence, 'previous_fence', previous_fence, 'scopes', scopes, 'resources', resources,
        'uncovered', uncovered, 'version_floor', ringfence.skip_versions());
END $$;

-- Returns a value that changes with a promotion or a point-in-time recovery, and usually when a dump recreates the tables. It is null on
-- a standby, so that a write fails there with the usual error for a read-only transaction.
CREATE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || '/' || 'ringfence.history'::regclass::oid END;
END $$;

-- Makes every write check `timeline`. Calling it again keeps the known value, so that a restart cannot hide a failover.
CREATE FUNCTION ringfence.watch_timeline(enabled boolean DEFAULT true) RETURNS void LANGUAGE sql AS $$
    UPDATE ringfence.history SET timeline = CASE WHEN enabled THEN ringfence.timeline() END
    WHERE is_only_row AND (timeline IS NULL) = enabled
$$;

-- Protects the database if its timeline has changed. The marks may be too low, but the cluster signs a grant only for a live lease. So
-- every lease must present a grant that was signed after this call, which its holder gets with its next renewal.
CREATE FUNCTION ringfence.notice_failover() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE ringfence.history SET timeline = ringfence.timeline(), failover_unix_ms = ringfence.now_of('{}')
    WHERE is_only_row AND timeline IS NOT NULL AND timeline <> ringfence.timeline();
    IF FOUND THEN
        DELETE FROM ringfence.fence_holders WHERE fence > 0;
        RAISE WARNING 'ringfence: the database has a new timeline; leases must be renewed, and versions continue above %',
            ringfence.skip_versions();
    END IF;
END $$;

-- Returns whether `judge` has checks to make that `pass` lacks.
CREATE FUNCTION ringfence.needs_full_check(
    of_cluster text, of_tenant text, of_principal text, of_key text, of_resource text, known_timeline text
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    of_other text;
    adopted boolean;
BEGIN
    FOR of_other, adopted IN SELECT * FROM ringfence.other_clusters(of_cluster, of_tenant) LOOP
        IF EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_other AND tenant = of_tenant AND principal = of_principal AND key = of_key)
            OR adopted AND EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN known_timeline IS NOT NULL AND known_timeline <> ringfence.timeline();
END $$;

-- Returns the other clusters that have used this database, except for those whose records were discarded.
--
-- A recreated cluster has a new ID, which is part of each record's primary key and of its stable key for a provider. Records therefore
-- never move to another cluster. They are looked up where they are.
CREATE FUNCTION ringfence.other_clusters(of_cluster text, of_tenant text) RETURNS TABLE (other text, is_adopted boolean)
LANGUAGE sql STABLE AS $$
    SELECT lives.cluster, decision IS NOT NULL FROM ringfence.lives
    LEFT JOIN ringfence.cluster_decisions AS decided
        ON decided.cluster = of_cluster AND tenant = of_tenant AND decided.other = lives.cluster
    -- The first condition lets a caller without sequential scans use the index.
    WHERE lives.cluster > '' AND lives.cluster <> of_cluster AND decision IS DISTINCT FROM 'discard'
$$;

-- Returns `[{"cluster", "records", "unresolved"}]` for the other clusters whose records await `decide_cluster`.
CREATE FUNCTION ringfence.undecided_clusters(of_cluster text, of_tenant text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('cluster', other, 'records', records, 'unresolved', unresolved) ORDER BY other), '[]')
    FROM ringfence.other_clusters(of_cluster, of_tenant), LATERAL (
        SELECT count(*) AS records, count(*) FILTER (WHERE state IN ('running', 'unknown')) AS unresolved
        FROM ringfence.operations WHERE cluster = other AND tenant = of_tenant AND NOT is_adopted) AS counted
    WHERE records > 0
$$;

-- Makes the guard of `of_cluster` `adopt` or `discard` the records of `of_other`. Neither changes a record, so the other cluster can
-- keep using them, and a decision can be replaced.
CREATE FUNCTION ringfence.decide_cluster(of_cluster text, of_tenant text, of_other text, of_decision text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(of_decision, '') NOT IN ('adopt', 'discard') THEN
        RAISE 'the decision is %; use adopt or discard', of_decision USING ERRCODE = 'RF400';
    END IF;
    IF of_other = of_cluster OR NOT EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_other) THEN
        RAISE '% is not another cluster that has used this database; see ringfence.undecided_clusters', of_other USING ERRCODE = 'RF400';
    END IF;
    INSERT INTO ringfence.cluster_decisions VALUES (of_cluster, of_tenant, of_other, of_decision)
    ON CONFLICT (cluster, tenant, other) DO UPDATE SET decision = of_decision;
END $$;

-- Returns the verdict for a key that has a record under another cluster, or null. Without a decision, only a record for the same resource
-- counts, so that clusters which share the database can have equal keys. An unknown effect is never started again, because its provider
-- knows it by another stable key.
CREATE FUNCTION ringfence.key_in_other_cluster(attempt jsonb, retention_ms bigint, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    candidate record;
    known ringfence.operations;
BEGIN
    FOR candidate IN SELECT * FROM ringfence.other_clusters(claims->>'iss', claims->>'tenant') ORDER BY other LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
        IF FOUND AND candidate.is_adopted THEN
            RETURN ringfence.earlier(known, attempt - 'lookup', retention_ms, now_unix_ms);
        ELSIF known.resource = attempt->>'resource' THEN
            RETURN ringfence.refusal('outcome_unknown', jsonb_build_object('other_cluster', known.cluster));
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- The same for the attempt's business key, and for an adopted effect that blocks its resource.
CREATE FUNCTION ringfence.resource_in_other_cluster(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_tenant text := attempt #>> '{grant,tenant}';
    -- With these expressions in a query, the planner would prefer the primary key while the table is small.
    of_resource text := attempt->>'resource';
    of_action text := attempt->>'action';
    of_business_key text := attempt->>'business_key';
    candidate record;
    known ringfence.operations;
    verdict jsonb;
BEGIN
    FOR candidate IN SELECT * FROM ringfence.other_clusters(attempt #>> '{grant,iss}', of_tenant) ORDER BY other LOOP
        CONTINUE WHEN NOT candidate.is_adopted AND of_business_key IS NULL;
        SELECT * INTO known FROM ringfence.operations WHERE of_business_key IS NOT NULL
            AND cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND action = of_action
            AND business_key = of_business_key AND outcome = 'created' AND state <> 'failed';
        IF FOUND AND NOT candidate.is_adopted THEN
            RETURN ringfence.refusal('outcome_unknown', jsonb_build_object('other_cluster', known.cluster));
        ELSIF known.account <> attempt->>'account' THEN
            RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
        ELSIF known.state IN ('running', 'unknown') THEN
            RETURN ringfence.unresolved(known, now_unix_ms);
        ELSIF FOUND THEN
            verdict := ringfence.told(known, 'reused', 9000000000000000, now_unix_ms);
            IF verdict->>'verdict' = 'done' THEN
                PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, known);
            END IF;
            RETURN verdict;
        END IF;
        -- As in `judge`, the first query spares most writes the second.
        CONTINUE WHEN NOT candidate.is_adopted OR NOT EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown')
            AND without_answer IS NULL;
        IF FOUND THEN
            RETURN ringfence.unresolved(known, now_unix_ms);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;


-- 8. Triggers

-- Fails the commit of an ordinary write that was admitted but not finished. Its `running` record has no deadline, so it would block
-- the resource forever.
CREATE FUNCTION ringfence.reject_unfinished() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    IF (SELECT state = 'running' AND deadline_unix_ms IS NULL FROM ringfence.operations
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND principal = NEW.principal AND key = NEW.key)
    THEN
        RAISE 'the write to % was admitted but not finished', NEW.resource USING ERRCODE = 'RF500',
            HINT = 'Call ringfence.finish or ringfence.free before the commit. For an external effect, set deadline_ms.';
    END IF;
    RETURN NULL;
END $$;

CREATE CONSTRAINT TRIGGER unfinished AFTER INSERT ON ringfence.operations DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.state = 'running' AND NEW.deadline_unix_ms IS NULL) EXECUTE FUNCTION ringfence.reject_unfinished();

-- Limits `fence_holders` to the 100,000 highest fences of a cluster and tenant. A live lease whose row is deleted is bound again by
-- its next write. The function runs with its owner's privileges, so a service's role needs none for it. It skips locked rows, so
-- that concurrent writers do not wait for each other.
CREATE FUNCTION ringfence.prune_fence_holders() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lowest_kept bigint := (SELECT fence FROM ringfence.fence_holders
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant ORDER BY fence DESC OFFSET 99999 LIMIT 1);
BEGIN
    DELETE FROM ringfence.fence_holders WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND fence IN (
        SELECT fence FROM ringfence.fence_holders
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND fence < lowest_kept AND fence <> NEW.fence
        FOR UPDATE SKIP LOCKED);
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.prune_fence_holders() FROM PUBLIC;

-- Lease IDs end in random base 32 digits, so one lease in 1,024 pays for the scan.
CREATE TRIGGER prune AFTER INSERT ON ringfence.fence_holders
    FOR EACH ROW WHEN (right(NEW.lease, 2) = '00') EXECUTE FUNCTION ringfence.prune_fence_holders();

-- An optional trigger function for a service's own tables. It rejects a change to a row unless this transaction has admitted a write
-- to the row's resource. Its arguments are the prefix of the resource ID and the column that has the rest:
--   CREATE TRIGGER guarded BEFORE UPDATE OR DELETE ON releases
--       FOR EACH ROW EXECUTE FUNCTION ringfence.refuse_unguarded('release', 'id');
-- It catches code that forgets the guard. It is not access control, because any session can set `ringfence.admitted`.
CREATE FUNCTION ringfence.refuse_unguarded() RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE
    resource text := TG_ARGV[0] || '/' || (to_jsonb(OLD)->>TG_ARGV[1]);
BEGIN
    IF resource = ANY (string_to_array(current_setting('ringfence.admitted', true), E'\n')) THEN
        RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    END IF;
    RAISE 'precondition_required' USING ERRCODE = 'RF428',
        DETAIL = ringfence.refusal('precondition_required', jsonb_build_object('resource', resource))::text,
        HINT = 'call ringfence.admit in this transaction before the write';
END $$;


-- 9. Versions of protected tables
--
-- A trigger appends a record to `changes` for every changed row, and a resource's version is the sum of its visible records. A shared
-- counter would make people wait for each other, deadlock and fail to serialize. A maximum would miss a transaction that drew its
-- number early and committed late, while a sum rises with every commit in any order.
--
-- Terms
--   person    Any writer outside a guarded transaction, including tasks and bulk SQL.
--   family    A template without its column names, such as `note/{}`. A parent table and its children have the same one.

-- One row for each protected table. It holds no SQL text and no object ID, so it gives its writers no privilege and survives a dump.
CREATE TABLE ringfence.protected_tables (
    -- The N in the names of the table's functions `record_N` and `find_N`.
    number integer PRIMARY KEY,
    table_name text NOT NULL,
    template text NOT NULL,
    family text COLLATE "C" NOT NULL,
    -- A regular expression for the table's resources, with a group for each key column.
    pattern text NOT NULL,
    -- If a family has a parent table, only that decides whether a resource exists.
    is_parent boolean NOT NULL,
    -- The last known result of `layout_of`.
    layout text NOT NULL
);

-- The change records. One whose `resource` is a family counts for all of its resources. Compaction replaces records with their sum,
-- and keeps that of a deleted resource. No two writers insert the same key, so none waits for another.
CREATE TABLE ringfence.changes (
    resource text COLLATE "C" NOT NULL,
    weight bigint NOT NULL,
    transaction_id bigint NOT NULL,
    -- Completes the key, without which a logical subscriber scans the table for each record that is compacted.
    ordinal bigint GENERATED BY DEFAULT AS IDENTITY (CACHE 1000),
    PRIMARY KEY (resource, transaction_id, ordinal)
);
-- A role that can dump the tables must also be able to dump the sequence.
GRANT SELECT ON SEQUENCE ringfence.changes_ordinal_seq TO PUBLIC;

-- Returns the version of a resource, or null if it certainly has no row. A read calls this before it loads the content, or
-- in the same statement.
CREATE FUNCTION ringfence.version(resource text) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    tables record := ringfence.tables_of(resource);
    stored_name text;
BEGIN
    IF tables.families IS NULL THEN
        RAISE 'no protected table has the resource %; call ringfence.protect with a template that matches it', resource USING ERRCODE = 'RF500';
    END IF;
    stored_name := (ringfence.find_rows(resource, needs_count => false)).stored_name;
    RETURN CASE WHEN stored_name IS NOT NULL THEN (ringfence.sum_changes(stored_name, tables.families)).version END;
END $$;

-- Returns the version that a resource has if it exists, and the number of its own records.
--
-- Versions start above 10^10, so that an ETag from a version column never matches and `skip_versions` ignores them. One bulk statement
-- can add a million, so a reseed moves them 1,024 times as far as it moves the floor. Unlike a bitmap scan, an index scan marks the
-- entries of compacted records, so that later scans skip them.
CREATE FUNCTION ringfence.sum_changes(of_resource text, families text[], OUT version bigint, OUT records bigint)
LANGUAGE plpgsql STABLE SET enable_bitmapscan = off AS $$
BEGIN
    SELECT coalesce(sum(weight), 0) + (SELECT 10000000000 + version_floor * 1024 FROM ringfence.history WHERE is_only_row),
        count(*) FILTER (WHERE resource = of_resource)
    INTO version, records FROM ringfence.changes WHERE resource = ANY (families || of_resource);
END $$;

-- Describes the protected tables whose template matches a resource, and fails if one of them no longer records its changes.
--   families         Their families, or null if there is no such table. An exact match hides the others.
--   is_exact         Whether a template matches with one segment for each key. If not, `note/a/b` may be the note `a/b` or something else.
--   has_new_layout   Whether `notice_layouts` has work to do.
CREATE FUNCTION ringfence.tables_of(resource text, OUT families text[], OUT is_exact boolean, OUT has_new_layout boolean)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    layout text;
    inexact_families text[];
BEGIN
    has_new_layout := false;
    -- The first condition lets a caller without sequential scans use the index.
    FOR protected IN SELECT * FROM ringfence.protected_tables WHERE number > 0 AND resource LIKE replace(family, '{}', '%') LOOP
        CONTINUE WHEN resource !~ protected.pattern;
        layout := ringfence.layout_of(to_regclass(protected.table_name));
        IF layout IS NULL THEN
            PERFORM ringfence.reject_altered(protected.table_name);
        END IF;
        IF current_setting('server_version_num')::integer >= 180000 THEN
            PERFORM ringfence.reject_virtual_key(protected);
        END IF;
        IF cardinality(string_to_array(resource, '/')) = cardinality(string_to_array(protected.family, '/')) THEN
            families := families || protected.family;
        ELSE
            inexact_families := inexact_families || protected.family;
        END IF;
        has_new_layout := has_new_layout OR layout <> protected.layout;
    END LOOP;
    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
END $$;

-- Fails a read or a guarded write whose table differs from what `protect` saw. The writes of people never get here.
CREATE FUNCTION ringfence.reject_altered(table_name text) RETURNS void LANGUAGE plpgsql STABLE AS $$
BEGIN
    RAISE 'the protected table % has lost its name, a key column or a trigger; call ringfence.protect for it again, or ringfence.unprotect',
        table_name USING ERRCODE = 'RF500',
        HINT = 'If each tenant has its own schema, name the tenant in the template, so that a change to one does not stop the others.';
END $$;

-- Fails if a key column is a virtual generated one. Such a column is null in a trigger, so no change would advance a version.
CREATE FUNCTION ringfence.reject_virtual_key(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    virtual text := (SELECT min(attname::text) FROM pg_attribute
        WHERE attrelid = to_regclass(protected.table_name) AND attgenerated = 'v' AND strpos(protected.template, '{' || attname || '}') > 0);
BEGIN
    IF virtual IS NOT NULL THEN
        RAISE 'agents cannot use %, because triggers cannot read its virtual column %; use a STORED column, and call ringfence.protect again',
            protected.table_name, virtual USING ERRCODE = 'RF500';
    END IF;
END $$;

-- Returns a value that changes if rows may have changed without a trigger, or null if a trigger is missing or disabled now.
--
-- No trigger fires when a partition is attached, detached or dropped, or when one that is newer than `protect` is truncated. `protect`
-- enables its triggers ALWAYS, so one that is merely enabled has been disabled in between.
CREATE FUNCTION ringfence.layout_of(relation regclass) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    PERFORM FROM pg_trigger WHERE tgrelid = relation AND tgname = 'ringfence_record' AND tgenabled = 'A'
        AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation);
    IF FOUND THEN
        RETURN '';
    END IF;

    RETURN (
        WITH RECURSIVE tree (member) AS (SELECT relation::oid UNION ALL SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = member)
        SELECT CASE WHEN bool_and(coalesce(recorder.tgenabled IN ('A', 'O'), false)) THEN
            hashtextextended(string_agg(concat_ws(' ', member, recorder.xmin,
                CASE WHEN NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND tgname = 'ringfence_truncate')
                THEN pg_relation_filenode(member) END), ' ' ORDER BY member), 0)::text END
        FROM tree LEFT JOIN pg_trigger AS recorder ON tgrelid = member AND tgname = 'ringfence_record');
END $$;

-- Advances all versions of the tables whose layout has changed.
CREATE FUNCTION ringfence.notice_layouts() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH changed AS (
        UPDATE ringfence.protected_tables SET layout = ringfence.layout_of(to_regclass(table_name))
        -- Another service may have protected tables in a schema that this role cannot use.
        WHERE number > 0 AND CASE WHEN has_schema_privilege(to_regnamespace(quote_ident((parse_ident(table_name))[1])), 'USAGE')
            THEN layout <> ringfence.layout_of(to_regclass(table_name)) END
        RETURNING family)
    INSERT INTO ringfence.changes SELECT family, 1, txid_current() FROM changed;
END $$;

-- Looks a resource up in the tables that decide whether it exists. Returns their numbers, the number of its rows, and its ID as the
-- triggers spell it, which is `note/7` for `note/07` in an integer column. An ID without rows means that row-level security may hide
-- some. Without `needs_count`, the number only shows whether there is a row.
CREATE FUNCTION ringfence.find_rows(
    resource text, needs_count boolean DEFAULT true, OUT numbers integer[], OUT row_count bigint, OUT stored_name text
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    keys text[];
    families_with_parent text[] := '{}';
    is_hashed boolean := strpos(resource, '~~') > 0;
    readings text[];
    found_rows record;
BEGIN
    row_count := 0;
    FOR protected IN
        SELECT * FROM ringfence.protected_tables WHERE number > 0 AND resource LIKE replace(family, '{}', '%') ORDER BY is_parent DESC
    LOOP
        CONTINUE WHEN NOT protected.is_parent AND protected.family = ANY (families_with_parent);
        keys := regexp_match(resource, protected.pattern);
        CONTINUE WHEN keys IS NULL;
        IF protected.is_parent THEN
            families_with_parent := families_with_parent || protected.family;
        END IF;

        numbers := numbers || protected.number;
        readings := ARRAY[keys];
        IF cardinality(keys) > 1 AND strpos(array_to_string(keys, ''), '/') > 0 AND NOT is_hashed THEN
            readings := coalesce(ringfence.split_keys(resource, protected.family), readings);
        END IF;

        FOREACH keys SLICE 1 IN ARRAY readings LOOP
            EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', protected.number) INTO found_rows
            USING CASE WHEN needs_count OR is_hashed THEN resource END, keys;
            IF row_count = 0 THEN
                stored_name := coalesce(found_rows.stored_name, stored_name);
            END IF;
            row_count := row_count + found_rows.row_count;
        END LOOP;
    END LOOP;
END $$;

-- Returns each way to divide a resource ID among the keys of a family, as the rows of an array. In `file/{}/{}`, `file/a/b/c` has the
-- keys `a` and `b/c`, or `a/b` and `c`. Returns null for more segments than an ID can have, which limits the work.
CREATE FUNCTION ringfence.split_keys(resource text, family text) RETURNS text[] LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
DECLARE
    literals text[] := string_to_array(family, '{}');
BEGIN
    RETURN (
        WITH RECURSIVE split (keys, rest) AS (
            SELECT '{}'::text[] COLLATE "C", substr(resource, length(literals[1]) + 1) COLLATE "C"
            WHERE cardinality(string_to_array(resource, '/')) <= 16
            UNION ALL
            SELECT keys || left(rest, size), substr(rest, size + 1 + length(literals[cardinality(keys) + 2]))
            FROM split, generate_series(1, length(rest)) AS size
            WHERE starts_with(substr(rest, size + 1), literals[cardinality(keys) + 2]))
        SELECT array_agg(keys) FROM split WHERE rest = '' AND cardinality(keys) = cardinality(literals) - 1);
END $$;

-- Converts a name to a resource ID, as docs/reference/resource-ids.md describes. An ID that is too long for any route is truncated to
-- fit into an index.
CREATE FUNCTION ringfence.resource_id(name text) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    segment text;
    bytes bytea;
    segments text[] := '{}';
BEGIN
    IF octet_length(name) <= 128 AND name COLLATE "C" !~ '[^A-Za-z0-9._:@+/-]|^[./]|/[./]|/$' THEN
        RETURN name;
    END IF;
    IF current_setting('server_encoding') = 'UTF8' THEN
        name := pg_catalog.normalize(name, 'NFC');
    END IF;

    FOREACH segment IN ARRAY string_to_array(btrim(regexp_replace(name, '^([.]/)+', ''), '/'), '/') LOOP
        bytes := convert_to(segment, 'UTF8');
        SELECT coalesce(string_agg(CASE
            WHEN chr(least(byte, 127)) COLLATE "C" ~ '[A-Za-z0-9._:@+-]' AND segment NOT IN ('.', '..') THEN chr(byte)
            ELSE '~' || lpad(to_hex(byte), 2, '0') END, '' ORDER BY ordinal), '~')
        INTO segment FROM generate_series(0, length(bytes) - 1) AS ordinal, get_byte(bytes, ordinal) AS byte;
        IF length(segment) > 128 THEN
            segment := left(segment, 94) || '~~' || left(encode(sha256(convert_to(segment, 'UTF8')), 'hex'), 32);
        END IF;
        segments := segments || segment;
    END LOOP;
    RETURN left(array_to_string(segments, '/'), 513);
END $$;

-- Returns the values of a key column that may have become this part of a resource ID.
CREATE FUNCTION ringfence.unescape(part text) RETURNS text[] LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    key text;
BEGIN
    IF strpos(part, '~') = 0 THEN
        RETURN ARRAY[part];
    END IF;
    SELECT convert_from(string_agg(coalesce(decode(piece[1], 'hex'), convert_to(piece[2], 'UTF8')), ''::bytea ORDER BY ordinal), 'UTF8')
    INTO key FROM regexp_matches(regexp_replace(part, '(^|/)~(?=/|$)', E'\\1', 'g'), '~([0-9a-f]{2})|(.)', 'g')
        WITH ORDINALITY AS pieces (piece, ordinal);
    RETURN ARRAY[coalesce(key, ''), CASE WHEN current_setting('server_encoding') = 'UTF8' THEN pg_catalog.normalize(key, 'NFD') END];
END $$;

-- Appends a change record. One transaction in 16 also compacts the resources that it changes, so that the table stays small without a
-- running guard. It does so once for each resource, which keeps a bulk statement linear.
CREATE FUNCTION ringfence.append_change(of_resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_id bigint := txid_current();
    ignored boolean;
BEGIN
    -- Under SERIALIZABLE, reading the records could make this transaction or another one fail.
    IF hashint8(own_id) & 15 = 0 AND current_setting('transaction_isolation') <> 'serializable' THEN
        ignored := ringfence.compact_once(of_resource, own_id) IS NULL;
    END IF;
    INSERT INTO ringfence.changes VALUES (of_resource, 1, own_id);
END $$;

-- Compacts a resource for a person, unless it has few records or this transaction has changed it before. The limit keeps a small
-- transaction from paying for a bulk statement.
--
-- While any session holds an old snapshot, compacted records stay in the index. So this reads backwards only to the last sum, and 256
-- transactions further for those that were in progress then. Agents and `compact_all` get the rest.
CREATE FUNCTION ringfence.compact_once(of_resource text, own_id bigint) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    -- Records that were restored from another server can have higher IDs.
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
    first_id bigint;
BEGIN
    IF EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id) THEN
        RETURN;
    END IF;
    SELECT transaction_id - 256 INTO first_id FROM (
        SELECT transaction_id, weight FROM ringfence.changes WHERE resource = of_resource AND transaction_id <= last_id
        ORDER BY transaction_id DESC LIMIT 1000) AS newest
    WHERE weight > 1 LIMIT 1;
    first_id := coalesce(first_id, 0);
    PERFORM FROM ringfence.changes WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id
    ORDER BY transaction_id DESC OFFSET 7 LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    IF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM ringfence.compact(of_resource, 1000, first_id, last_id);
        RETURN;
    END IF;

    -- Under REPEATABLE READ, another transaction may have compacted these records since the snapshot. Catching that error takes a
    -- subtransaction, and many of those slow the whole server down, so only the first resource is compacted.
    IF current_setting('ringfence.has_compacted', true) = 'on' THEN
        RETURN;
    END IF;
    PERFORM set_config('ringfence.has_compacted', 'on', true);
    BEGIN
        PERFORM ringfence.compact(of_resource, 1000, first_id, last_id);
    EXCEPTION WHEN serialization_failure THEN
        RETURN;
    END;
END $$;

-- Replaces records of a resource with one that has their sum, so every snapshot sees the same version. It skips the records that
-- another compaction has locked, and therefore never waits.
CREATE FUNCTION ringfence.compact(
    of_resource text, max_records integer DEFAULT NULL, first_id bigint DEFAULT 0, last_id bigint DEFAULT 9223372036854775807
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM ringfence.changes WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id
            ORDER BY transaction_id DESC LIMIT max_records FOR UPDATE SKIP LOCKED))
        RETURNING weight)
    INSERT INTO ringfence.changes SELECT of_resource, sum(weight), txid_current() FROM merged HAVING count(*) > 0;
END $$;

-- Compacts what writers have left, such as the records of SERIALIZABLE transactions. The time limit keeps a backlog from exceeding the
-- caller's timeout and being rolled back on every call.
CREATE FUNCTION ringfence.compact_all() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    crowded text;
    deadline timestamptz;
BEGIN
    FOR crowded IN SELECT resource FROM ringfence.changes GROUP BY resource HAVING count(*) > 8 ORDER BY count(*) DESC LOOP
        deadline := coalesce(deadline, clock_timestamp() + interval '2 s');
        PERFORM ringfence.compact(crowded);
        EXIT WHEN clock_timestamp() > deadline;
    END LOOP;
END $$;


-- 10. Guarded writes to protected tables
--
-- `compare_version` checks the version at admission, `resume` marks the transaction as guarded, and `settle` checks the changed rows and
-- the version again. By then the handler holds its row locks. So a person has either committed, which `settle` sees, or writes after the
-- agent. The triggers only take notes, which leaves a handler no rejection to catch. A guard that sees its handler's errors sets
-- `check_statements` in the attempt, and `check_row` then stops the handler before it acts on a change that will be rolled back.
--
-- The state is in settings that last for the transaction, and that a rollback to a savepoint restores together with the rows:
--   ringfence.write           JSON: the `attempt`, the `verdict`, the `created` resources, and the state of an enclosing write in `outer`.
--   ringfence.depth           The number of enclosing writes. Empty in a person's transaction.
--   ringfence.subject         The resource that was admitted.
--   ringfence.subject_state   Empty, `changed`, or `resized` if it has gained or lost a row.
--   ringfence.subject_rows    JSON: for the number of each table in which the subject has changed, the rows gained minus the rows lost.
--   ringfence.last_insert     The start time of the client's last statement that has begun an INSERT.
--   ringfence.open_key        The idempotency key, until the write has ended. Later changes are checked at the commit.
--   ringfence.has_unchecked   `on` if the trigger `covered` is due.
--   ringfence.lock_timeout    The timeout that `yield_to_people` applies.

-- The changes of a guarded transaction to resources other than its subject. No row is ever committed.
CREATE UNLOGGED TABLE ringfence.unchecked_changes (
    transaction_id bigint NOT NULL,
    depth integer NOT NULL,
    table_number integer NOT NULL,
    -- Null if a key column is null, or if the change affects the whole table.
    resource text COLLATE "C",
    -- The trigger's operation, or `ALTERED` if it could not read the key.
    operation text NOT NULL,
    -- 1 if the resource has gained the row, and -1 if it has lost it.
    added_rows integer NOT NULL,
    is_first boolean NOT NULL,
    -- Whether the resource has lost a row before the write gave it one.
    removes_old_row boolean NOT NULL DEFAULT false
);
CREATE INDEX unchecked_changes_transaction ON ringfence.unchecked_changes (transaction_id, depth);
CREATE INDEX unchecked_changes_added ON ringfence.unchecked_changes (resource, table_number) WHERE added_rows > 0;

-- Compares the version that an admitted attempt expects, if the attempt has `compare`. Returns a rejection, or the members to add to its
-- verdict: `tracked` and, for a resource of a protected table, `protected`, `version`, and what `settle` needs to compare again.
CREATE FUNCTION ringfence.compare_version(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    resource text := attempt->>'resource';
    expected jsonb := nullif(attempt->'expected_versions', 'null');
    tables record := ringfence.tables_of(resource);
    subject text := resource;
    is_found boolean := true;
    own_timeout text;
    total record;
    version bigint;
    rejection jsonb;
    ignored boolean;
BEGIN
    IF tables.families IS NULL THEN
        RETURN '{"tracked": true}';
    END IF;
    IF tables.has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    -- Two agents that change different rows of one resource share no row lock, so they take turns here.
    ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) IS NULL;
    total := ringfence.sum_changes(resource, tables.families);
    -- A record proves the spelling, and a deletion advances the version, so most writes need no lookup.
    IF total.records = 0 OR NOT coalesce(expected ? total.version::text, false) THEN
        -- A migration may have locked the table, and go on to wait for this write.
        own_timeout := current_setting('lock_timeout');
        ignored := set_config('lock_timeout', ringfence.yield_timeout_ms(), true) IS NULL;
        SELECT stored_name, row_count > 0 INTO subject, is_found FROM ringfence.find_rows(resource, needs_count => false);
        ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
    END IF;
    IF NOT is_found AND total.records = 0 AND NOT tables.is_exact THEN
        RETURN '{"tracked": true}';
    END IF;

    -- A lease on `note/07` does not exclude the holder of `note/7`.
    IF subject <> resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0)) IS NULL;
        rejection := ringfence.lack_of_cover(attempt, subject);
        IF rejection IS NOT NULL AND (is_found OR expected->>0 IS NOT NULL) THEN
            RETURN rejection;
        ELSIF rejection IS NOT NULL THEN
            -- The write may still create the resource. If it changes a hidden row instead, `check_changes` rejects it.
            subject := resource;
        END IF;
        total := ringfence.sum_changes(subject, tables.families);
    END IF;

    -- If the row may be hidden, the request's expectation stands. The sum disproves a wrong version, and `check_absence` a wrong absence.
    version := CASE WHEN is_found OR (subject IS NOT NULL AND expected->>0 IS NOT NULL) THEN total.version END;
    IF attempt->'compare' = 'true' AND NOT (CASE WHEN version IS NULL THEN expected = '[]' ELSE expected ? version::text END) THEN
        RETURN ringfence.stale_version(resource, version);
    END IF;
    subject := coalesce(subject, resource);
    IF total.records > 16 THEN
        PERFORM ringfence.compact(subject);
    END IF;
    RETURN jsonb_build_object('tracked', true, 'protected', true, 'version', version, 'subject', subject, 'families', tables.families,
        'sum', total.version);
END $$;

-- Builds the rejection for a protected resource that is at another version than expected.
CREATE FUNCTION ringfence.stale_version(resource text, version bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('stale_version', jsonb_build_object('protected', true, 'resource', resource, 'version', version, 'detail',
        format('%s %s, which the request did not expect; read it again, and check whether your change is still needed',
            resource, coalesce('is at version "' || version || '"', 'does not exist'))))
$$;

-- Marks the transaction as that of a permitted attempt. Admission calls it, and so does the second transaction of an external effect.
CREATE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := jsonb_build_object('attempt', attempt, 'verdict', verdict);
    depth integer := 0;
    lock_timeout_ms text := set_config('ringfence.lock_timeout', ringfence.yield_timeout_ms(), true);
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) NOT IN ('', attempt->>'key') THEN
        depth := current_setting('ringfence.depth')::integer + 1;
        state := state || jsonb_build_object('outer', (SELECT jsonb_object_agg(name, current_setting('ringfence.' || name))
            FROM unnest('{write, depth, subject, subject_state, subject_rows, open_key}'::text[]) AS name));
    ELSIF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;

    ignored := concat(set_config('ringfence.write', state::text, true), set_config('ringfence.depth', depth::text, true),
        set_config('ringfence.subject', coalesce(verdict->>'subject', attempt->>'resource'), true),
        set_config('ringfence.subject_state', '', true), set_config('ringfence.subject_rows', '{}', true),
        set_config('ringfence.open_key', attempt->>'key', true)) IS NULL;

    -- A handler may lock its rows before it changes one. Other routes keep their timeout until they change a protected table.
    IF verdict->'protected' = 'true' THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

-- Returns how long an agent waits for a lock that a person may hold. `yield_to_people` explains the value.
CREATE FUNCTION ringfence.yield_timeout_ms() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ceil(1000 * date_part('epoch',
        least(current_setting('deadlock_timeout')::interval / 10, nullif(current_setting('lock_timeout'), '0')::interval)))::text
$$;

-- Makes the agent the victim of a deadlock with a person. It runs before each statement that changes a protected table, with the
-- writer's privileges, so it uses nothing in this schema.
--
-- PostgreSQL aborts the transaction that finds the cycle, and each looks once, after it has waited for `deadlock_timeout`. The agent
-- gives up after a tenth of that. A person who waits for a slow handler may look during even that short wait, so a slow handler yields
-- before it can close a cycle.
CREATE FUNCTION ringfence.yield_to_people() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    -- The Rust guard sees none of its handler's statements, and sets this for people and agents to have them noted here. The query is
    -- that of `retain_advisory_locks`, which a handler that has changed its role may not be able to call.
    IF current_setting('ringfence.statements', true) <> '' THEN
        ignored := set_config('ringfence.statements', 'write', true) IS NULL;
        PERFORM CASE
            WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
            WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
            WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
            ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
        FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
    END IF;

    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RETURN NULL;
    END IF;

    IF TG_OP = 'INSERT' THEN
        ignored := set_config('ringfence.last_insert', date_part('epoch', statement_timestamp())::text, true) IS NULL;
    END IF;

    ignored := set_config('lock_timeout', current_setting('ringfence.lock_timeout'), true) IS NULL;
    IF clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7 THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid'
        GROUP BY transactionid::text HAVING bool_or(granted AND pid = pg_backend_pid()) AND bool_or(NOT granted))
    THEN
        RAISE 'another transaction is waiting for this slow guarded write; retry the write' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN NULL;
END $$;

-- Records the change of a row for a table's trigger. A resource is null if the row belongs to none before or after the change.
CREATE FUNCTION ringfence.record_row(table_number integer, operation text, old_resource text, new_resource text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF old_resource IS NOT DISTINCT FROM new_resource THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 0) IS NULL;
        RETURN;
    END IF;
    IF old_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, old_resource, -1) IS NULL;
    END IF;
    IF new_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 1) IS NULL;
    END IF;
END $$;

-- Advances a resource's version and, in a guarded transaction, notes the change for `check_changes`.
CREATE FUNCTION ringfence.record_change(table_number integer, operation text, resource text, added_rows integer) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    is_first boolean;
    removes_old_row boolean;
    subject_rows jsonb;
    ignored boolean;
BEGIN
    -- The subject advances by one however many rows change, because `settle` and `lack_of_step` count on that.
    IF resource = nullif(current_setting('ringfence.subject', true), '') THEN
        IF current_setting('ringfence.subject_state') = '' THEN
            INSERT INTO ringfence.changes VALUES (resource, 1, txid_current());
            ignored := set_config('ringfence.subject_state', 'changed', true) IS NULL;
        END IF;
        IF added_rows <> 0 THEN
            ignored := set_config('ringfence.subject_state', 'resized', true) IS NULL;
        END IF;
        -- The second transaction of an external effect can have begun before the migration that added this setting.
        subject_rows := coalesce(current_setting('ringfence.subject_rows', true), '{}');
        subject_rows := subject_rows || jsonb_build_object(table_number, coalesce((subject_rows->>table_number::text)::bigint, 0) + added_rows);
        ignored := set_config('ringfence.subject_rows', subject_rows::text, true) IS NULL;
        RETURN;
    END IF;

    IF resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource) IS NULL;
    END IF;
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RETURN;
    END IF;
    -- A new row without a resource takes nothing from anyone.
    IF resource IS NULL AND operation = 'INSERT' THEN
        PERFORM ringfence.reject_virtual_key(protected) FROM ringfence.protected_tables AS protected
        WHERE number = table_number AND current_setting('server_version_num')::integer >= 180000;
        RETURN;
    END IF;

    is_first := current_setting('ringfence.has_unchecked', true) IS DISTINCT FROM 'on';
    IF is_first THEN
        -- The handler may have made all constraints immediate, and could then catch the rejection.
        SET CONSTRAINTS ringfence.covered DEFERRED;
        ignored := set_config('ringfence.has_unchecked', 'on', true) IS NULL;
    END IF;
    -- The application's own trigger can change the key of a new row before that row is noted.
    removes_old_row := added_rows < 0 AND pg_trigger_depth() = 1 AND NOT ringfence.has_added_row(resource, ARRAY[table_number]);
    INSERT INTO ringfence.unchecked_changes
    VALUES (txid_current(), current_setting('ringfence.depth')::integer, table_number, resource, operation, added_rows, is_first, removes_old_row);

    IF operation <> 'INSERT' THEN
        ignored := ringfence.check_row(table_number, operation, resource) IS NULL;
    END IF;
END $$;

-- Returns whether the transaction has an unchecked change that gave a resource a row in one of these tables.
CREATE FUNCTION ringfence.has_added_row(of_resource text, table_numbers integer[]) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    -- The addition keeps the planner from choosing the index of all changes of the transaction.
    RETURN EXISTS (SELECT FROM ringfence.unchecked_changes
        WHERE resource = of_resource AND table_number = ANY (table_numbers) AND transaction_id + 0 = txid_current() AND added_rows > 0);
END $$;

-- Fails the handler's statement if `check_changes` is going to reject its change, and the attempt has `check_statements`.
CREATE FUNCTION ringfence.check_row(table_number integer, operation text, resource text) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    rejection jsonb;
    present record;
BEGIN
    IF state #> '{attempt,check_statements}' IS DISTINCT FROM 'true' OR state->'created' ? resource THEN
        RETURN;
    END IF;
    IF resource IS NULL THEN
        PERFORM ringfence.reject_unnamed(table_number, operation);
    END IF;
    rejection := ringfence.lack_of_cover(state->'attempt', resource);
    IF rejection IS NULL THEN
        RETURN;
    END IF;

    -- Only the end of the write shows whether a resource is new. A denial applies either way.
    IF ringfence.is_create_route(state) AND NOT rejection ? 'denied' THEN
        -- A trigger or function of an INSERT can change the new row before that is noted.
        IF current_setting('ringfence.last_insert', true) = date_part('epoch', statement_timestamp())::text THEN
            RETURN;
        END IF;
        present := ringfence.find_rows(resource, needs_count => false);
        IF ringfence.has_added_row(resource, present.numbers) THEN
            RETURN;
        END IF;
        -- Under a deferred foreign key, the parent of this row may be inserted later.
        IF present.row_count = 0 AND table_number <> ALL (present.numbers) THEN
            RETURN;
        END IF;
    END IF;
    PERFORM ringfence.reject(rejection);
END $$;

-- Returns whether a write may insert new resources outside its grant, given its `ringfence.write`.
CREATE FUNCTION ringfence.is_create_route(state jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT state #>> '{attempt,action}' = 'create'
        OR (state #>> '{attempt,expected_versions,0}' IS NULL AND state #>> '{verdict,version}' IS NULL)
$$;

-- Returns whether a resource is in one of the attempt's `covers`.
CREATE FUNCTION ringfence.is_covered(attempt jsonb, resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->'covers' ?| (ringfence.covering(resource) || resource), false)
$$;

-- Returns a rejection unless an admitted attempt may also change this resource. Admission has checked the fence of the whole grant.
-- An approval extends to the resources below its own and to those in `covers`, unless a rule denies them. Admission has checked the
-- statement only if the attempt itself needs approval.
CREATE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('grant', claims, 'resource', of_resource, 'covers', NULL));
    denial jsonb := ringfence.denial(attempt, of_resource);
    blocker ringfence.operations;
    problem text;
BEGIN
    IF denial IS NOT NULL THEN
        RETURN denial;
    ELSIF verdict->>'error' = 'out_of_scope' THEN
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := format('on which the grant does not allow %s; check its mode and actions',
            coalesce('the action `' || (verdict->>'action') || '`', 'this action'));
    ELSIF verdict->'needs_approval' = 'true' AND NOT (
        (starts_with(of_resource, (attempt->>'resource') || '/') OR (claims @> '{"denials": true}' AND ringfence.is_covered(attempt, of_resource)))
        AND ringfence.cover(jsonb_set(attempt, '{grant}', claims)) @> '{"needs_approval": true}')
    THEN
        verdict := ringfence.refusal('approval_required');
        problem := 'which needs its own approval; change it in a separate write, or ' || CASE WHEN ringfence.is_covered(attempt, of_resource)
            THEN 'upgrade the cluster and renew the lease, because `covers` needs a grant that marks denials'
            ELSE 'ask the service''s owner to add it to the route''s `covers`' END;
    -- As in `judge`, the first query spares most writes the second.
    ELSIF EXISTS (SELECT FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
    THEN
        SELECT * INTO blocker FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown')
            AND without_answer IS NULL;
        IF NOT FOUND THEN
            RETURN NULL;
        END IF;
        verdict := ringfence.unresolved(blocker, ringfence.now_of('{}'));
        problem := 'on which another operation has no outcome yet; wait for it or resolve it';
    ELSE
        RETURN NULL;
    END IF;
    RETURN verdict || jsonb_build_object('resource', of_resource, 'detail', format('the write changes %s, %s', of_resource, problem));
END $$;

-- Returns whether a write has inserted a resource, given the columns of its changes. If it has added as many rows as there are now,
-- there were none before. That excludes an upsert, a delete followed by an insert, and a new child of an old parent.
CREATE FUNCTION ringfence.is_new_resource(resource text, table_numbers integer[], added_rows integer[], removes_old_rows boolean[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    present record := ringfence.find_rows(resource);
    total record;
BEGIN
    SELECT sum(added) AS added, bool_or(added > 0) AS has_added, bool_or(removes_old) AS has_removed_old INTO total
    FROM unnest(table_numbers, added_rows, removes_old_rows) AS change (number, added, removes_old) WHERE number = ANY (present.numbers);
    IF total.has_added IS NOT TRUE THEN
        RETURN false;
    END IF;
    IF present.row_count > 0 THEN
        RETURN present.row_count = total.added;
    END IF;

    -- Either the write has removed its own row again, or it has replaced one that the lookup misses.
    IF total.added = 0 THEN
        RETURN NOT total.has_removed_old;
    END IF;

    -- The lookup misses the new row, so only a unique key proves that it is the first.
    RETURN EXISTS (SELECT FROM ringfence.protected_tables AS protected WHERE number = ANY (present.numbers) GROUP BY family
        HAVING bool_and(is_parent AND 1 = (
            SELECT coalesce(sum(added), 0) FROM unnest(table_numbers, added_rows) AS change (number, added) WHERE number = protected.number)));
END $$;

-- Raises a rejection unless the current write may make all of its unchecked changes.
CREATE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    of_depth integer := current_setting('ringfence.depth');
    own_id bigint := txid_current();
    is_create_route boolean := ringfence.is_create_route(state);
    created_earlier jsonb := coalesce(state->'created', '{}');
    created text[] := '{}';
    uses_grant boolean := false;
    change record;
    superseded_by jsonb;
BEGIN
    FOR change IN
        WITH taken AS (DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth RETURNING *)
        SELECT resource, array_agg(table_number) AS table_numbers, array_agg(added_rows) AS added_rows, array_agg(operation) AS operations,
            array_agg(removes_old_row) AS removes_old_rows
        FROM taken GROUP BY resource ORDER BY resource NULLS FIRST
    LOOP
        CONTINUE WHEN created_earlier ? change.resource;
        IF change.resource IS NULL THEN
            PERFORM ringfence.reject_unnamed(change.table_numbers[1], change.operations[1]);
        ELSIF is_create_route AND 'INSERT' = ANY (change.operations)
            AND ringfence.is_new_resource(change.resource, change.table_numbers, change.added_rows, change.removes_old_rows)
        THEN
            PERFORM ringfence.reject(ringfence.denial(attempt, change.resource));
            created := array_append(created, change.resource);
        ELSE
            PERFORM ringfence.reject(ringfence.lack_of_cover(attempt, change.resource));
            uses_grant := true;
        END IF;
    END LOOP;

    -- The locks of an external effect ended with its claim, which blocks only its own resource.
    IF uses_grant AND attempt->>'deadline_ms' IS NOT NULL THEN
        superseded_by := ringfence.see(attempt->'grant');
        PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', attempt #> '{grant,fence}',
            'newer', superseded_by, 'detail', 'the lease was lost during the write; acquire a new lease and reread the resources')))
        WHERE superseded_by IS NOT NULL;
    END IF;

    IF created <> '{}' THEN
        PERFORM set_config('ringfence.write', jsonb_set(state, '{created}', created_earlier || jsonb_object(created, created))::text, true);
    END IF;
    IF of_depth = 0 THEN
        PERFORM set_config('ringfence.has_unchecked', '', true);
    END IF;
END $$;

-- Rejects a change that names no resource, and that no grant can therefore cover.
CREATE FUNCTION ringfence.reject_unnamed(table_number integer, operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text := (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number);
BEGIN
    IF operation = 'ALTERED' THEN
        PERFORM ringfence.reject_altered(name);
    END IF;
    PERFORM ringfence.reject(ringfence.refusal('out_of_scope', jsonb_build_object('detail',
        format('the write %s %s, which no grant covers; do that outside a guarded route',
            CASE operation WHEN 'TRUNCATE' THEN 'truncates' ELSE 'changes a row with a null key in' END, name))));
END $$;

-- Checks the changes that no call has checked: those of a deferred trigger, and those of a guard that knows nothing of protected tables.
CREATE FUNCTION ringfence.check_at_commit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
BEGIN
    IF EXISTS (SELECT FROM ringfence.unchecked_changes WHERE transaction_id = NEW.transaction_id) THEN
        PERFORM ringfence.check_changes();
    END IF;
    -- A nested write that made the constraints immediate has left the changes of the enclosing one, which checks them when it ends.
    IF current_setting('ringfence.depth', true) = '0' THEN
        PERFORM set_config('ringfence.has_unchecked', '', true);
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.check_at_commit() FROM PUBLIC;

CREATE CONSTRAINT TRIGGER covered AFTER INSERT ON ringfence.unchecked_changes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.is_first) EXECUTE FUNCTION ringfence.check_at_commit();
ALTER TABLE ringfence.unchecked_changes ENABLE ALWAYS TRIGGER covered;

-- Returns the setting `ringfence.write`.
CREATE FUNCTION ringfence.current_write() RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RAISE 'this transaction has no admitted write; a handler must not end its transaction or run RESET ALL' USING ERRCODE = 'RF500';
    END IF;
    RETURN current_setting('ringfence.write');
END $$;

-- Ends a successful write: checks its changes and compares the version again. Raises a rejection, or returns `protected` and the `version`
-- for the ETag. `created` names the new resource if the version is not the subject's, and `unchanged` means that it has not advanced.
CREATE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    ignored boolean;
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    state := ringfence.current_write();
    IF state #>> '{attempt,key}' IS DISTINCT FROM attempt->>'key' THEN
        RAISE 'the write with the key % is not the current one; end nested writes first', attempt->>'key' USING ERRCODE = 'RF500';
    END IF;

    IF state #> '{attempt,compare}' = 'true' THEN
        IF state #> '{attempt,expected_versions}' = '[]' THEN
            PERFORM ringfence.check_absence(state->'attempt');
        END IF;
        IF state #> '{verdict,protected}' = 'true' THEN
            result := ringfence.final_version(state->'attempt', state->'verdict');
        ELSIF current_setting('ringfence.subject_state') <> '' THEN
            -- A key with a slash counts as protected only once it has a row.
            result := jsonb_build_object('protected', true, 'version', ringfence.version(current_setting('ringfence.subject')));
        END IF;

        -- The server chose the ID. The response describes the new resource, if all others are below it.
        IF state ? 'created' AND result->>'version' IS NULL THEN
            SELECT min(name COLLATE "C") INTO created FROM jsonb_object_keys(state->'created') AS name;
            IF NOT EXISTS (SELECT FROM jsonb_object_keys(state->'created') AS name WHERE NOT starts_with(name || '/', created || '/')) THEN
                result := jsonb_build_object('protected', true, 'version', ringfence.version(created), 'created', created);
            END IF;
        END IF;
    END IF;
    ignored := ringfence.end_write() IS NULL;
    RETURN result;
END $$;

-- Rejects a write that expected no resource, if its changes show that there was one. Admission cannot tell if its lookup misses the row.
CREATE FUNCTION ringfence.check_absence(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    is_changed boolean := current_setting('ringfence.subject_state') <> '';
    present record := ringfence.find_rows(subject);
    added bigint := ringfence.rows_added_to_subject(present.numbers);
    has_existed boolean;
BEGIN
    has_existed := CASE
        -- An external effect has happened by now, and has overwritten nothing.
        WHEN NOT is_changed AND attempt->>'deadline_ms' IS NOT NULL THEN false
        -- The triggers spell the resource differently, so `check_changes` has checked it as another one.
        WHEN present.stored_name <> subject THEN false
        -- The handler may have made the row visible, by setting its tenant.
        WHEN present.row_count > coalesce(added, 0) THEN true
        WHEN added IS NOT NULL THEN added <= 0
        -- The write has changed only children, whose parent may be hidden.
        ELSE is_changed AND present.stored_name IS NOT NULL END;
    IF has_existed THEN
        PERFORM ringfence.reject(ringfence.stale_version(subject,
            (ringfence.sum_changes(subject, (ringfence.tables_of(subject)).families)).version - is_changed::integer));
    END IF;
END $$;

-- Returns the rows that the subject has gained in these tables minus those that it has lost, or null if it has not changed there.
CREATE FUNCTION ringfence.rows_added_to_subject(table_numbers integer[]) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT sum(value::integer) FROM jsonb_each_text(current_setting('ringfence.subject_rows', true)::jsonb)
    WHERE key::integer = ANY (table_numbers)
$$;

-- Compares the subject's version with the admitted one, and returns the result of `settle`. The version counts only the write's own
-- change, so it never covers one that the agent has not seen.
CREATE FUNCTION ringfence.final_version(attempt jsonb, verdict jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    own_weight integer := (current_setting('ringfence.subject_state') <> '')::integer;
    -- A template has no character that JSON or an array literal escapes.
    families text[] := coalesce(translate(verdict->>'families', '[]', '{}')::text[], (ringfence.tables_of(subject)).families);
    committed bigint := (ringfence.sum_changes(subject, families)).version - own_weight;
    admitted bigint := coalesce((verdict->>'sum')::bigint, (verdict->>'version')::bigint, committed);
    is_present boolean := verdict->>'version' IS NOT NULL;
    present record;
    added bigint;
BEGIN
    -- An external effect has happened by now, so it is rejected only if it may have overwritten something.
    IF committed <> admitted AND (own_weight = 1 OR attempt->>'deadline_ms' IS NULL) THEN
        IF attempt->>'expected_versions' IS NULL THEN
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject(ringfence.stale_version(subject,
            CASE WHEN own_weight = 1 OR (ringfence.find_rows(subject, needs_count => false)).stored_name IS NOT NULL THEN committed END));
    END IF;

    IF current_setting('ringfence.subject_state') = 'resized' THEN
        -- The write's own changes decide if the lookup misses the row.
        present := ringfence.find_rows(subject, needs_count => false);
        added := coalesce(ringfence.rows_added_to_subject(present.numbers), 0);
        is_present := present.row_count > 0 OR added > 0 OR (is_present AND added = 0);
    END IF;
    RETURN jsonb_build_object('protected', true, 'version', CASE WHEN is_present THEN admitted + own_weight END, 'unchanged', own_weight = 0);
END $$;

-- Ends the current write, and returns to the enclosing one if there is one.
CREATE FUNCTION ringfence.end_write() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    ignored := set_config('ringfence.open_key', '', true) IS NULL;
    IF current_setting('ringfence.depth') <> '0' THEN
        PERFORM set_config('ringfence.' || key, value, true) FROM jsonb_each_text(ringfence.current_write()->'outer');
    END IF;
END $$;

-- Calls `settle`, puts the version into the headers and stores the record, in one round trip. Returns the result of `settle` and `finished`.
-- `is_deferred` is the verdict's `record_deferred`, or null after the fast path. The other parameters are those of `finish`.
CREATE FUNCTION ringfence.conclude(
    attempt jsonb, status integer, headers jsonb, body bytea, made bigint, fields jsonb, is_deferred boolean,
    reference text DEFAULT NULL, times integer DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    result jsonb := ringfence.settle(attempt);
    is_finished boolean;
BEGIN
    -- A route with its own version column keeps its ETag, whatever else it creates.
    IF result ? 'created' AND made IS NOT NULL THEN
        result := '{"protected": false, "version": null}';
    END IF;
    -- The guard has named the route's resource, but the version is that of the new one.
    IF result ? 'created' AND headers @? 'strict $[*] ? (@[0] like_regex "^ringfence-resource$" flag "i")' THEN
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^ringfence-resource$" flag "i"))')
            || jsonb_build_array(ARRAY['ringfence-resource', result->>'created']);
    END IF;
    IF result->'protected' = 'true' THEN
        made := CASE WHEN NOT result ? 'created' THEN (result->>'version')::bigint END;
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^(etag|ringfence-version)$" flag "i"))');
        IF result->>'version' IS NOT NULL THEN
            headers := headers || jsonb_build_array(
                ARRAY['etag', '"' || (result->>'version') || '"'], ARRAY['ringfence-version', result->>'version']);
        END IF;
    END IF;

    is_finished := CASE is_deferred
        WHEN true THEN ringfence.complete(attempt, status, headers, body, 'succeeded', made, fields)
        WHEN false THEN ringfence.finish(attempt, status, headers, body, 'succeeded', reference, times, made, fields)
        ELSE ringfence.insert_record(attempt, status, headers, body, 'succeeded', made, fields) END;
    IF is_finished AND result->'unchanged' = 'true' THEN
        UPDATE ringfence.operations SET is_unchanged = true
        WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
            AND key = attempt->>'key';
    END IF;
    RETURN result || jsonb_build_object('finished', is_finished);
END $$;

-- Makes the rest of the transaction a person's. It is for tests that run several requests in one transaction.
CREATE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM set_config('ringfence.' || name, '', true) FROM unnest('{write, depth, subject, subject_state, open_key}'::text[]) AS name;
END $$;


-- 11. Protecting a table
--
-- `protect` generates two functions for each table, because PL/pgSQL can read a column quickly only by a name in its source. They run
-- with the privileges of their owner, whom `transfer_functions` chooses, so a table's writers need none on this schema.

-- Makes every change to a table advance the version of the resource that `template` names, such as `note/{id}`. An update of only the
-- columns in `ignore` does not count. A second call replaces the first, and advances all versions of the family.
CREATE FUNCTION ringfence.protect(relation regclass, template text, ignore text[] DEFAULT '{}') RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore);
    key := ringfence.key_of(relation, of_family, columns);
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    -- The writes in progress already track a known family. They may be waiting for a table that this transaction has altered.
    IF NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = of_family) THEN
        PERFORM ringfence.pause_guarded_writes();
    END IF;

    -- The version of a resource in two families would fall when one of them is removed.
    SELECT * INTO earlier FROM ringfence.protected_tables
    WHERE table_name <> relation::text AND family <> of_family AND (family ~ key.pattern OR of_family ~ pattern)
        AND cardinality(string_to_array(family, '/')) = cardinality(string_to_array(of_family, '/'));
    IF FOUND THEN
        RAISE 'cannot protect %: the template % overlaps % of %; use the same form or another prefix',
            relation, template, earlier.template, earlier.table_name USING ERRCODE = 'RF400';
    END IF;

    FOR earlier IN SELECT * FROM ringfence.protections_of(relation::text) LOOP
        -- A second template for a join table must not silently replace the first. One that follows a renamed column does.
        IF earlier.template <> template AND ringfence.template_columns(earlier.template) <@ ringfence.columns_of(relation) THEN
            RAISE '% is already protected as %, and a table has one template; call ringfence.unprotect first', relation, earlier.template
                USING ERRCODE = 'RF400';
        END IF;
        IF earlier.family = of_family THEN
            table_number := earlier.number;
            PERFORM ringfence.uninstall(table_number);
        ELSE
            PERFORM ringfence.pause_guarded_writes();
            PERFORM ringfence.remove_protection(earlier);
        END IF;
    END LOOP;

    IF table_number IS NULL THEN
        SELECT coalesce(max(number), 0) + 1 INTO table_number FROM ringfence.protected_tables;
        -- A dump without data can contain the functions of a dropped table.
        WHILE to_regproc('ringfence.record_' || table_number) IS NOT NULL LOOP
            table_number := table_number + 1;
        END LOOP;
    END IF;
    PERFORM ringfence.create_recorder(relation, table_number, of_family, key.old_name, key.new_name, ignore);
    PERFORM ringfence.create_finder(relation, table_number, of_family, columns);
    PERFORM ringfence.create_triggers(relation, table_number);
    PERFORM ringfence.transfer_functions(relation, table_number);
    INSERT INTO ringfence.protected_tables
    VALUES (table_number, relation::text, template, of_family, key.pattern, ringfence.is_parent(relation, columns), ringfence.layout_of(relation));

    -- The rows may have changed while the table was not protected.
    INSERT INTO ringfence.changes
    SELECT of_family, 1 + CASE WHEN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_family) THEN 0 ELSE unprotected_weight END,
        txid_current()
    FROM ringfence.history;
    UPDATE ringfence.history SET has_protected_tables = true WHERE NOT has_protected_tables;
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected WHERE number = table_number;
END $$;

-- Removes a table's triggers and functions, and the change records that no other table needs. It takes a name, so that it also works
-- for a table that has been dropped.
CREATE FUNCTION ringfence.unprotect(table_name text) RETURNS void LANGUAGE plpgsql SET client_min_messages = warning AS $$
BEGIN
    PERFORM ringfence.pause_guarded_writes();
    PERFORM ringfence.remove_protection(protected) FROM ringfence.protections_of(table_name) AS protected;
    IF NOT FOUND AND to_regclass(table_name) IS NULL THEN
        RAISE 'there is no table %; use a name from ringfence.protected_tables', table_name USING ERRCODE = 'RF400';
    END IF;
    UPDATE ringfence.history SET has_protected_tables = EXISTS (SELECT FROM ringfence.protected_tables);
END $$;

-- Waits for the guarded writes in progress and holds back new ones, because a write learns at its admission which tables are protected.
CREATE FUNCTION ringfence.pause_guarded_writes() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    FOR tries_left IN REVERSE 9..0 LOOP
        BEGIN
            PERFORM pg_advisory_xact_lock(hashtextextended(cluster, 0)) FROM ringfence.lives ORDER BY cluster;
            RETURN;
        EXCEPTION WHEN deadlock_detected THEN
            -- A handler is waiting for a table that this transaction has altered, and gives up at its lock timeout.
            IF tries_left = 0 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
END $$;

-- Returns the protections that were installed under a name, or on the table that has that name now.
CREATE FUNCTION ringfence.protections_of(name text) RETURNS SETOF ringfence.protected_tables LANGUAGE sql STABLE AS $$
    SELECT * FROM ringfence.protected_tables
    WHERE parse_ident(table_name) = parse_ident(name)
        OR CASE WHEN (parse_ident(table_name))[2:] = parse_ident(name) AND (parse_ident(table_name))[1] = ANY (current_schemas(false))
            THEN to_regclass(table_name) IS NOT DISTINCT FROM to_regclass(name) END
        OR EXISTS (SELECT FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid AND NOT relispartition
            WHERE tgrelid = to_regclass(name) AND tgname = 'ringfence_record' AND tgfoid = to_regproc('ringfence.record_' || number))
$$;

-- Removes one protection. The weight of the deleted records is kept as one number, above which a later `protect` continues.
CREATE FUNCTION ringfence.remove_protection(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    removed_weight bigint;
BEGIN
    PERFORM ringfence.uninstall(protected.number);
    IF EXISTS (SELECT FROM ringfence.protected_tables WHERE family = protected.family) THEN
        INSERT INTO ringfence.changes VALUES (protected.family, 1, txid_current());
        RETURN;
    END IF;

    -- A family matches its own pattern, so its records stay for as long as another template that overlaps it.
    WITH removed AS (
        DELETE FROM ringfence.changes WHERE NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE resource ~ pattern) RETURNING *),
    summed AS (SELECT strpos(resource, '{') > 0 AS is_family, sum(weight) AS weight FROM removed GROUP BY resource)
    SELECT coalesce(max(weight) FILTER (WHERE is_family), 0) + coalesce(max(weight) FILTER (WHERE NOT is_family), 0)
    INTO removed_weight FROM summed;
    UPDATE ringfence.history SET unprotected_weight = greatest(unprotected_weight, removed_weight);
END $$;

-- Drops a table's triggers, functions and entry, and keeps its change records.
CREATE FUNCTION ringfence.uninstall(table_number integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.run_yielding(
        'remove the triggers of ' || (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number),
        ARRAY(SELECT DISTINCT format('DROP TRIGGER IF EXISTS ringfence_yield ON %s', tgrelid::regclass)
            FROM pg_trigger WHERE tgfoid = to_regproc('ringfence.record_' || table_number))
        || format('DROP FUNCTION IF EXISTS ringfence.record_%1$s(), ringfence.find_%1$s(text, text[]) CASCADE', table_number));
    DELETE FROM ringfence.protected_tables WHERE number = table_number;
END $$;

-- Returns the column names in a template.
CREATE FUNCTION ringfence.template_columns(template text) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT name[1] FROM regexp_matches(template, '[{]([^{}]+)[}]', 'g') AS name)
$$;

-- Returns the column names of a table.
CREATE FUNCTION ringfence.columns_of(relation regclass) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
$$;

-- Returns whether a table looks like the parent of its family: the key columns are unique, and are not a foreign key.
CREATE FUNCTION ringfence.is_parent(relation regclass, columns text[]) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM pg_index
            WHERE indrelid = relation AND indisunique AND indpred IS NULL AND (indkey::smallint[])[0:indnkeyatts - 1] <@ numbers)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND conkey @> numbers)
    FROM (SELECT array_agg(attnum) AS numbers FROM pg_attribute WHERE attrelid = relation AND attname = ANY (columns)) AS key
$$;

-- Fails unless the arguments of `protect` are valid.
CREATE FUNCTION ringfence.check_protectable(relation regclass, template text, ignore text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    segment constant text := '(?![.][.]?(/|$))([A-Za-z0-9._:@+-]+|[A-Za-z0-9._:@+-]*[{][^{}]+[}][A-Za-z0-9._:@+-]*)';
    columns text[] := ringfence.template_columns(template);
    unknown text[] := ARRAY(SELECT unnest(columns || ignore) EXCEPT SELECT unnest(ringfence.columns_of(relation)));
    class pg_class;
    problem text;
BEGIN
    SELECT * INTO class FROM pg_class WHERE oid = relation;
    problem := CASE
        WHEN current_setting('server_version_num')::integer < 130000 THEN 'this needs PostgreSQL 13; upgrade the server'
        WHEN class.oid IS NULL OR class.relkind NOT IN ('r', 'p') OR class.relpersistence = 't' OR class.relnamespace = 'ringfence'::regnamespace
            THEN 'this is not a permanent table of your service; name the table that stores the rows'
        WHEN class.relispartition THEN format('this is a partition; protect %s', pg_partition_root(relation))
        WHEN class.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation)
            THEN 'other tables inherit from it, but not its triggers; protect those tables, or use declarative partitioning'
        WHEN columns = '{}' OR template COLLATE "C" !~ format('^%1$s(/%1$s)*$', segment)
            THEN format('the template %L is invalid; use a resource ID with at most one column in each segment, such as note/{id}', template)
        WHEN unknown <> '{}'
            THEN format('there is no column %L; use one of %s', unknown[1], array_to_string(ringfence.columns_of(relation), ', '))
        WHEN columns && ignore THEN 'a column of the template cannot be ignored; remove it from ignore'
        -- Otherwise the trigger would reject every writer.
        WHEN NOT (SELECT bool_and(has_table_privilege('ringfence.changes', needed)) FROM unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed)
            OR NOT has_schema_privilege('ringfence', 'CREATE') OR NOT pg_has_role(class.relowner, 'USAGE')
            THEN format('the role %I lacks privileges; use the role that owns the table and the schema ringfence', current_user)
    END;
    IF problem IS NOT NULL THEN
        RAISE 'cannot protect %: %', relation, problem USING ERRCODE = 'RF400';
    END IF;
END $$;

-- Returns SQL expressions for the resource of the rows `OLD` and `NEW`, a condition that finds the rows `NEW` of the parts in
-- `$2`, the pattern that extracts those parts, and an expression for the resource that a row with those parts would have.
-- It accepts only types in which equal values have one text in every session.
CREATE FUNCTION ringfence.key_of(
    relation regclass, family text, columns text[],
    OUT old_name text, OUT new_name text, OUT condition text, OUT pattern text, OUT parts_name text
) LANGUAGE plpgsql AS $$
DECLARE
    literals text[] := string_to_array(family, '{}');
    escaped text[] := string_to_array(replace(replace(family, '.', '[.]'), '+', '[+]'), '{}');
    attribute pg_attribute;
    key_type pg_type;
    modifier integer;
    as_text text;
    part text;
    needs_escaping boolean := length(family) > 90;
BEGIN
    old_name := quote_literal(literals[1]);
    new_name := old_name;
    parts_name := old_name;
    pattern := '^' || escaped[1];
    FOR ordinal IN 1..cardinality(columns) LOOP
        SELECT * INTO attribute FROM pg_attribute WHERE attrelid = relation AND attname = columns[ordinal];
        SELECT * INTO key_type FROM pg_type WHERE oid = attribute.atttypid;
        modifier := attribute.atttypmod;
        WHILE key_type.typtype = 'd' LOOP
            modifier := key_type.typtypmod;
            SELECT * INTO key_type FROM pg_type WHERE oid = key_type.typbasetype;
        END LOOP;

        as_text := CASE
            WHEN key_type.typname IN ('int2', 'int4', 'int8', 'uuid', 'text', 'varchar', 'bpchar') OR key_type.typtype = 'e'
                OR (key_type.typname = 'numeric' AND modifier >= 0) THEN '%s::text'
            WHEN key_type.typname = 'citext' THEN 'lower(%s::text)'
            WHEN key_type.typname = 'date' THEN '(to_jsonb(%s) ->> 0)' END;
        IF as_text IS NULL OR EXISTS (SELECT FROM pg_collation WHERE oid = attribute.attcollation AND NOT collisdeterministic) THEN
            RAISE 'cannot protect %: a value of the column % (%) can have several spellings; use an integer, UUID, date or exact text column',
                relation, columns[ordinal], key_type.oid::regtype USING ERRCODE = 'RF400';
        END IF;

        needs_escaping := needs_escaping OR key_type.typname NOT IN ('int2', 'int4', 'int8', 'uuid');
        as_text := ' || ' || as_text || ' COLLATE "C" || %L';
        part := format('(ringfence.unescape($2[%s]))[1]::%s', ordinal, CASE WHEN key_type.typname IN ('int2', 'int4') THEN 'bigint'
            ELSE format_type(key_type.oid, CASE key_type.typname WHEN 'numeric' THEN modifier ELSE -1 END) END);
        parts_name := parts_name || format(as_text, part, literals[ordinal + 1]);
        old_name := old_name || format(as_text, 'OLD.' || quote_ident(columns[ordinal]), literals[ordinal + 1]);
        new_name := new_name || format(as_text, 'NEW.' || quote_ident(columns[ordinal]), literals[ordinal + 1]);
        condition := concat_ws(' AND ', condition, format('NEW.%I%s OPERATOR(%s.=) ANY (%s::%s.%I[])', columns[ordinal],
            -- A domain over an enum has no operators.
            CASE key_type.typtype WHEN 'e' THEN '::' || key_type.oid::regtype END,
            CASE key_type.typname WHEN 'citext' THEN key_type.typnamespace::regnamespace::text ELSE 'pg_catalog' END,
            -- A resource ID has lost the slash at the end of a name.
            format(CASE WHEN key_type.typcategory = 'S' AND ordinal = cardinality(columns) AND literals[ordinal + 1] = ''
                THEN '(ringfence.unescape($2[%1$s]) || ringfence.unescape($2[%1$s] || ''/''))' ELSE 'ringfence.unescape($2[%s])' END, ordinal),
            key_type.typnamespace::regnamespace,
            -- The column may be widened later.
            CASE WHEN key_type.typname IN ('int2', 'int4') THEN 'int8' ELSE key_type.typname END));
        pattern := pattern || CASE key_type.typcategory WHEN 'S' THEN '(.+)' ELSE '([^/]+)' END || escaped[ordinal + 1];
    END LOOP;
    pattern := pattern || '$';

    IF needs_escaping THEN
        old_name := format('ringfence.resource_id(%s)', old_name);
        new_name := format('ringfence.resource_id(%s)', new_name);
        parts_name := format('ringfence.resource_id(%s)', parts_name);
    END IF;
END $$;

-- Creates the trigger function `record_N`. Its blocks write nothing, so they use no transaction ID. They keep a later migration from
-- rejecting people: an ignored column that is gone is skipped, and a row whose key cannot be read advances the whole family.
-- `*=` compares the stored bytes, which also works for types without equality, such as `json`. `installed_recorders` reads the
-- arguments back from this source.
CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, old_name text, new_name text, ignore text[]
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ')
        FROM unnest(ignore) AS name);
    body text := format($body$
        DECLARE
            operation text := TG_OP;
            old_resource text;
            new_resource text;
            ignored boolean;
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    RETURN NULL;
                END IF;
            END IF;
            BEGIN
                old_resource := %3$s;
                new_resource := %4$s;
            EXCEPTION WHEN OTHERS THEN
                operation := 'ALTERED';
            END;
            IF old_resource = new_resource AND coalesce(current_setting('ringfence.depth', true), '') = '' THEN
                ignored := ringfence.append_change(new_resource) IS NULL;
            ELSIF operation IN ('TRUNCATE', 'ALTERED') THEN
                PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, operation, NULL, 0);
            ELSE
                ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource) IS NULL;
            END IF;
            RETURN NULL;
        END $body$, table_number, family, old_name, new_name, hide_ignored);
BEGIN
    EXECUTE format('CREATE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    -- The table's owner needs the privilege to add a partition.
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

-- Creates `find_N(resource, parts)` for `find_rows`. A long segment ends in a hash, so only a scan can find its row. A part that is not
-- a value of its column's type names no row.
--
-- A null `resource` asks for any row instead of all, so partial indexes are tried first. Their columns may have been dropped since.
-- Under FORCE ROW LEVEL SECURITY, a policy can hide the row or fail for lack of a tenant. The name then comes from the parts.
CREATE FUNCTION ringfence.create_finder(relation regclass, table_number integer, family text, columns text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    query text := format('SELECT count(*), min(%s) INTO row_count, stored_name FROM %s AS NEW WHERE %s', key.new_name, relation, key.condition);
    try_partial_indexes text := (
        SELECT string_agg(format('BEGIN %s AND (%s); IF row_count > 0 THEN RETURN; END IF; '
            'EXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN NULL; END;', query, pg_get_expr(indpred, indrelid)), ' ')
        FROM ringfence.key_indexes(relation, columns) HAVING bool_and(indpred IS NOT NULL));
    body text := format($body$
        BEGIN
            IF $1 IS NULL THEN
                %4$s
            END IF;
            BEGIN
                IF strpos($1, '~~') > 0 THEN
                    SELECT count(*), min($1) INTO row_count, stored_name FROM %1$s AS NEW WHERE %2$s = $1;
                ELSE
                    %3$s;
                END IF;
            EXCEPTION WHEN data_exception OR undefined_object OR insufficient_privilege OR plpgsql_error THEN
                IF NOT row_security_active(%1$L::text) THEN
                    RAISE;
                END IF;
                row_count := 0;
            END;
            IF row_count = 0 AND row_security_active(%1$L::text) THEN
                stored_name := CASE WHEN strpos($1, '~~') > 0 THEN $1 ELSE %5$s END;
            END IF;
        EXCEPTION
            WHEN data_exception THEN
                row_count := 0;
            WHEN undefined_table OR undefined_column OR undefined_function OR undefined_object THEN
                PERFORM ringfence.reject_altered(%1$L);
        END $body$, relation, key.new_name, query, try_partial_indexes, key.parts_name);
BEGIN
    -- If the key has no index, the callers' `enable_seqscan` makes the plan look expensive enough to compile.
    EXECUTE format('CREATE FUNCTION ringfence.find_%s(text, text[], OUT row_count bigint, OUT stored_name text) '
        'LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, body);
END $$;

-- Returns the indexes that begin with a key column.
CREATE FUNCTION ringfence.key_indexes(relation regclass, columns text[]) RETURNS SETOF pg_index LANGUAGE sql STABLE AS $$
    SELECT pg_index.* FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
    WHERE indrelid = relation AND indisvalid AND attname = ANY (columns)
$$;

-- Creates a table's triggers. PostgreSQL copies a row trigger to all present and future partitions, but not a statement trigger.
-- ALWAYS makes them fire under `session_replication_role = replica` too, which bulk loaders set.
CREATE FUNCTION ringfence.create_triggers(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    member regclass;
BEGIN
    -- This also locks the partitions, so the other statements do not wait.
    PERFORM ringfence.run_yielding('protect ' || relation, ARRAY[format('CREATE TRIGGER ringfence_record AFTER INSERT OR UPDATE OR DELETE ON %s '
        'FOR EACH ROW EXECUTE FUNCTION ringfence.record_%s()', relation, table_number)]);
    FOR member IN SELECT relation UNION SELECT relid FROM pg_partition_tree(relation) LOOP
        EXECUTE format($commands$
            CREATE TRIGGER ringfence_truncate AFTER TRUNCATE ON %1$s EXECUTE FUNCTION ringfence.record_%2$s();
            CREATE TRIGGER ringfence_yield BEFORE INSERT OR UPDATE OR DELETE ON %1$s EXECUTE FUNCTION ringfence.yield_to_people();
            ALTER TABLE %1$s ENABLE ALWAYS TRIGGER ringfence_record, ENABLE ALWAYS TRIGGER ringfence_truncate
            $commands$, member, table_number);
    END LOOP;
EXCEPTION WHEN object_in_use THEN
    RAISE 'cannot protect %: this transaction has deferred checks on it; run SET CONSTRAINTS ALL IMMEDIATE first', relation USING ERRCODE = 'RF400';
END $$;

-- Gives a table's functions to its owner, because the role that called `protect` may lose its privileges, and every write would then fail.
CREATE FUNCTION ringfence.transfer_functions(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    table_owner regrole := (SELECT relowner FROM pg_class WHERE oid = relation);
    guard_owner regrole := (SELECT relowner FROM pg_class WHERE oid = 'ringfence.changes'::regclass);
    is_superuser boolean := (SELECT rolsuper FROM pg_roles WHERE rolname = current_user);
    can_own boolean := has_schema_privilege(table_owner, 'ringfence', 'USAGE') AND has_schema_privilege(table_owner, 'ringfence', 'CREATE')
        AND (SELECT bool_and(has_table_privilege(table_owner, 'ringfence.' || name, needed))
            FROM unnest('{changes, unchecked_changes, protected_tables, operations}'::text[]) AS name,
                unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed);
BEGIN
    BEGIN
        -- People depend only on the recorder, which needs no privilege on their table.
        EXECUTE format('ALTER FUNCTION ringfence.record_%s OWNER TO %s', table_number, CASE WHEN can_own THEN table_owner ELSE guard_owner END);
        -- A superuser's finder sees the rows that a policy hides from the owner.
        IF can_own AND NOT (is_superuser AND (SELECT relforcerowsecurity FROM pg_class WHERE oid = relation)) THEN
            EXECUTE format('ALTER FUNCTION ringfence.find_%s OWNER TO %s', table_number, table_owner);
        END IF;
    EXCEPTION WHEN insufficient_privilege THEN
        can_own := false;
    END;
    IF NOT can_own AND NOT is_superuser THEN
        RAISE WARNING 'the protection of % depends on the privileges of %; grant % all privileges on the schema ringfence and its tables, '
            'and call ringfence.protect again', relation, current_user, table_owner;
    END IF;
END $$;

-- Warns of what a protection does not cover. These are not errors, because an application's old migrations must keep running.
CREATE FUNCTION ringfence.warn_of_gaps(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    relation regclass := protected.table_name;
    columns text[] := ringfence.template_columns(protected.template);
    names text;
BEGIN
    SELECT min(table_name) INTO names FROM ringfence.protected_tables
    WHERE family = protected.family AND number <> protected.number AND (parse_ident(table_name))[2] = (parse_ident(protected.table_name))[2];
    IF names IS NOT NULL THEN
        RAISE WARNING '% and % share the resources %; if each schema is a tenant, call ringfence.unprotect and name the tenant in the template, '
            'as in %', relation, names, protected.template, (parse_ident(protected.table_name))[1] || '/' || protected.template;
    END IF;

    WITH RECURSIVE reached (member, is_deleted) AS (
        SELECT relation::oid, true
        UNION
        SELECT conrelid, confdeltype = 'c' FROM pg_constraint JOIN reached ON confrelid = member
        WHERE is_deleted AND conparentid = 0 AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')))
    SELECT string_agg(DISTINCT member::regclass::text, ', ') INTO names FROM reached
    WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND tgname = 'ringfence_record');
    IF names IS NOT NULL THEN
        RAISE WARNING 'changes to % cascade to %, where an agent can remove rows that it has not seen; protect those tables too', relation, names;
    END IF;

    -- A child table is not searched once its parent is protected.
    IF NOT EXISTS (SELECT FROM ringfence.key_indexes(relation, columns) WHERE indpred IS NULL)
        AND NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = protected.family AND is_parent)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f'
            AND conkey @> ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = relation AND attname = ANY (columns)))
    THEN
        RAISE WARNING 'no index has the keys of all rows of %, so looking up a resource can scan the table; run CREATE INDEX ON % (%)',
            relation, relation, (SELECT string_agg(quote_ident(name), ', ') FROM unnest(columns) AS name);
    END IF;

    BEGIN
        PERFORM ringfence.reject_virtual_key(protected);
    EXCEPTION WHEN SQLSTATE 'RF500' THEN
        RAISE WARNING '%', SQLERRM;
    END;
END $$;


-- 12. Migration support

-- One row with the schema's version. The version rises only if older guards cannot use the new schema.
CREATE TABLE ringfence.schema_version (version integer NOT NULL);
-- A published table without a primary key cannot be updated unless it has a replica identity.
ALTER TABLE ringfence.schema_version REPLICA IDENTITY FULL;
INSERT INTO ringfence.schema_version VALUES (5);

-- The migrations that were applied after that version. Older guards can still use the schema after these.
CREATE TABLE ringfence.migrations (step integer PRIMARY KEY);
INSERT INTO ringfence.migrations VALUES (6), (7), (8), (9), (10), (11), (12), (13), (14), (15), (16), (17), (18), (19);

-- Returns the number of the last migration, from which `sql/0000_after_schema_dump.sql` refills that table. Each migration replaces it.
CREATE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 19 $$;

-- Runs scripts that lock tables which people use. `task` completes the words "cannot …" in the error.
--
-- While a statement waits for a table's lock, all later users of the table wait behind it. So each try waits only briefly, and then
-- releases its locks. The wait grows to 2 s, because overlapping transactions may never leave a shorter gap. The caller's `lock_timeout`
-- limits the time of all tries together.
CREATE FUNCTION ringfence.run_yielding(task text, scripts text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    time_limit interval := coalesce(nullif(own_timeout, '0'), '2 min');
    deadline timestamptz := clock_timestamp() + time_limit;
    wait_ms integer := 50;
    script text;
BEGIN
    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', least(wait_ms, ceil(1000 * date_part('epoch', time_limit)))::text, true);
            FOREACH script IN ARRAY scripts LOOP
                EXECUTE script;
            END LOOP;
            PERFORM set_config('lock_timeout', own_timeout, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() >= deadline THEN
                RAISE 'cannot %: other transactions have kept a table in use for %; end the long ones in pg_stat_activity, and try again, '
                    'or set a longer lock_timeout', task, time_limit USING ERRCODE = 'lock_not_available';
            END IF;
        END;

        -- If someone waits for a table or row that the caller locked earlier, a pause only delays them, and short waits hide a deadlock.
        IF EXISTS (SELECT FROM pg_locks WHERE NOT granted AND locktype <> 'advisory' AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
            wait_ms := 2000;
        ELSE
            PERFORM pg_sleep_for(least(interval '4 ms' * wait_ms, '1 s', deadline - clock_timestamp()));
            wait_ms := least(wait_ms + 50, 2000);
        END IF;
    END LOOP;
END $$;

-- Returns the arguments with which the recorder of each table was generated. Unlike `protected_tables`, its source is in a dump without data.
CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (number integer, relation regclass, owner oid, family text, columns text[], ignore text[]) LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(prosrc FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name)
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid JOIN pg_class ON pg_class.oid = tgrelid
    WHERE tgname = 'ringfence_record' AND pronamespace = 'ringfence'::regnamespace AND NOT relispartition
$$;

-- Brings every table with triggers to the state in which `protect` would leave it, after a migration or a dump without data. If it
-- can, it keeps the versions and the triggers, whose replacement would lock the table.
CREATE FUNCTION ringfence.refresh_protections() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
    protected ringfence.protected_tables;
BEGIN
    -- The loop corrects `pattern`. A table that it skips still needs an entry, so that writes are checked.
    INSERT INTO ringfence.protected_tables
    SELECT number, relation::text, format(replace(family, '{}', '{%s}'), VARIADIC columns), family,
        '^' || replace(regexp_replace(family, '([.+])', E'[\\1]', 'g'), '{}', '(.+)') || '$', ringfence.is_parent(relation, columns),
        coalesce(ringfence.layout_of(relation), '')
    FROM ringfence.installed_recorders() ON CONFLICT DO NOTHING;
    IF FOUND THEN
        UPDATE ringfence.history SET has_protected_tables = true;
    END IF;

    FOR recorder IN SELECT * FROM ringfence.installed_recorders() ORDER BY number LOOP
        SELECT * INTO protected FROM ringfence.protected_tables WHERE number = recorder.number;
        BEGIN
            IF protected.table_name <> recorder.relation::text OR ringfence.layout_of(recorder.relation) IS NULL THEN
                PERFORM ringfence.reject_altered(protected.table_name);
            END IF;
            PERFORM ringfence.check_protectable(recorder.relation, protected.template, '{}');

            IF pg_has_role(recorder.owner, 'USAGE') THEN
                UPDATE ringfence.protected_tables SET pattern = (ringfence.key_of(recorder.relation, family, recorder.columns)).pattern
                WHERE number = recorder.number;
                EXECUTE format('DROP FUNCTION ringfence.find_%s', recorder.number);
                PERFORM ringfence.create_finder(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.transfer_functions(recorder.relation, recorder.number);
                PERFORM ringfence.warn_of_gaps(protected);
            ELSE
                -- The owner of a schema can drop another role's function, but cannot take it over.
                PERFORM ringfence.protect(recorder.relation, protected.template,
                    ARRAY(SELECT unnest(recorder.ignore) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))));
            END IF;
        EXCEPTION WHEN insufficient_privilege OR SQLSTATE 'RF400' OR SQLSTATE 'RF500' THEN
            RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', recorder.relation USING DETAIL = SQLERRM;
        END;
    END LOOP;
END $$;

-- Copies the privileges of one table to another. A migration calls it for each new table, so that a service keeps working after
-- another role has migrated the schema.
CREATE FUNCTION ringfence.copy_privileges(source regclass, target regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    item record;
BEGIN
    FOR item IN
        SELECT acl.* FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) AS acl WHERE oid = source
    LOOP
        EXECUTE format('GRANT %s ON %s TO %s', item.privilege_type, target,
            CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END);
    END LOOP;
END $$;

RESET check_function_bodies;
