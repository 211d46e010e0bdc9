-- The tables of fencing and idempotency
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
-- For `newer_below`. Its first key is one expression, so that no search for a scope can choose this index.
CREATE INDEX marks_by_fence ON ringfence.marks
    ((cluster || ' ' || tenant || ' ' || split_part(scope, '/', 1)), greatest(exclusive, shared, optimistic));

-- The newest incarnation of each cluster. A cluster gets a new incarnation when it is restored from a backup, and the grants of
-- earlier incarnations are then rejected. Incarnation IDs have no order, so `witness`, a fence that was granted in this
-- incarnation, decides which of two is newer.
CREATE TABLE ringfence.lives (
    cluster text COLLATE "C" PRIMARY KEY,
    incarnation text NOT NULL,
    witness bigint NOT NULL CHECK (witness BETWEEN 1 AND 9007199254740991)
);

-- Leases without an exclusive scope that have ended other than by a release. Raising a high-water mark would also reject the other holders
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
    -- A hash of the scopes with which the lease was bound. Their high-water marks need not rise again.
    scopes_hash bigint,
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
    -- Set only for an external effect, or after a handler's own commit. After this time, a `running` record counts as `unknown`.
    deadline_unix_ms bigint,
    -- The ID of the cluster operation whose approval the write used.
    approval text COLLATE "C",
    -- The provider's ID for an external effect.
    reference text,
    -- The stored response. If a finished operation has none, `without_answer` is the reason: `too_large` or `retired`.
    -- `rolled_back` flags an unknown outcome from `record_unknown`, which does not block its resource. Nor does `partial`, which
    -- flags an unfinished write whose handler has committed. With `too_large`, `headers` has those of `kept_headers`.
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
    -- Only stored records have a value, and nothing reads it.
    is_unchanged boolean,
    -- Set from the claim of an effect route until its outcome. See `api/effects.sql`.
    continuation jsonb,
    PRIMARY KEY (cluster, tenant, principal, key)
);
-- A business key belongs to one operation. A failed operation and a `reused` copy do not occupy it.
CREATE UNIQUE INDEX operations_business ON ringfence.operations (cluster, tenant, resource, action, business_key)
    WHERE business_key IS NOT NULL AND outcome = 'created' AND state <> 'failed';
-- An approval statement can be used once. It names its operation and its key.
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
CREATE INDEX operations_kept ON ringfence.operations (ended_unix_ms) WHERE status IS NULL AND headers IS NOT NULL;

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
    operation text COLLATE "C",
    -- The Rust guard that is delivering the message, and the time at which another may take over.
    claimant text COLLATE "C",
    claimed_until_unix_ms bigint
);
CREATE INDEX outbox_topic ON ringfence.outbox (cluster, tenant, topic, number);

-- One row with what every write must know about the database's past.
CREATE TABLE ringfence.history (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    -- A restore or a failover may have lost versions up to this one, so `next_version` continues above it.
    version_floor bigint NOT NULL DEFAULT 0,
    -- The last known result of `timeline`. `fence/history.sql` gives it that default.
    timeline text,
    -- The time at which the guard last found another timeline.
    failover_unix_ms bigint,
    has_several_clusters boolean NOT NULL DEFAULT false,
    has_protected_tables boolean NOT NULL DEFAULT false,
    -- The highest sum of change records that `unprotect` has deleted.
    unprotected_weight bigint NOT NULL DEFAULT 0,
    -- The time of the last reseed or failover, which has begun a new `epoch`.
    restored_unix_ms bigint,
    -- The result of `last_start` when this row was inserted, and its last known result.
    first_start_unix_ms bigint NOT NULL DEFAULT 1000 * date_part('epoch', pg_postmaster_start_time()),
    last_start_unix_ms bigint NOT NULL DEFAULT 1000 * date_part('epoch', pg_postmaster_start_time()),
    -- Names this database in read positions. Its restored copies and its replicas have the same ID.
    database_id text COLLATE "C" NOT NULL DEFAULT left(gen_random_uuid()::text, 4),
    -- The routes that have committed twice in one request while they did not declare `atomic`. See `write/handler_commits.sql`.
    repeated_commits text[] NOT NULL DEFAULT '{}'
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
